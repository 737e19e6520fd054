"""Builds a frontend's AWS Elastic Beanstalk bundle, which is configured by environment properties.

For the platform "Python 3.13 on Amazon Linux 2023" and a network load balancer. Every setting of `lnnode frontend` is an
environment property (LNNODE_BACKEND=host:port and so on); a property FILE_NAME, base64, becomes the file secrets/name.
"""

import zipfile
from importlib import metadata
from pathlib import Path

from node.errors import Refused
from node.runtime.release import release

DISTRIBUTION = "lnsim"
PACKAGE = Path(__file__).parents[1]
EXECUTABLE, PLAIN = 0o755, 0o644
EPOCH = (1980, 1, 1, 0, 0, 0)  # the same release makes the same bundle, byte for byte

INSTRUCTIONS = """upload it, and set these environment properties, with the files of `lnnode certs init --shared`:
  LNNODE_BACKEND=HOST:9736
  FILE_CERTIFICATE=$(base64 < shared.pem | tr -d '\\n')
  FILE_KEY=$(base64 < shared.key | tr -d '\\n')
  LNNODE_TLS__CERTIFICATE=secrets/certificate
  LNNODE_TLS__AUTHORITY=secrets/certificate
  LNNODE_TLS__KEY=secrets/key"""

PROCFILE = "web: ./run.sh\n"

RUN = r"""#!/bin/bash
# Starts a frontend. Without LNNODE_ID, its name is the instance's address, from the metadata service (IMDSv2).
set -euo pipefail
umask 077
if [[ -z "${LNNODE_ID:-}" ]]; then
    metadata="${METADATA:-http://169.254.169.254}"
    token=$(curl -fsS --retry 3 -m 5 -X PUT -H 'X-aws-ec2-metadata-token-ttl-seconds: 60' "$metadata/latest/api/token")
    LNNODE_ID=$(curl -fsS --retry 3 -m 5 -H "X-aws-ec2-metadata-token: $token" "$metadata/latest/meta-data/local-ipv4")
fi

mkdir -p secrets
for name in ${!FILE_@}; do
    file=${name#FILE_}
    printf %s "${!name}" | base64 -d > "secrets/${file,,}"
    unset "$name"
done

export LNNODE_ID
export LNNODE_LISTEN="${LNNODE_LISTEN:-0.0.0.0:9735}"
export LNNODE_ADMIN="${LNNODE_ADMIN:-0.0.0.0:9740}"
export LNNODE_DRAIN_S="${LNNODE_DRAIN_S:-30}"
exec "${PYTHON:-python3}" -c 'from node.cli import main; main()' frontend
"""

SETTINGS = """option_settings:
  aws:elasticbeanstalk:environment:
    LoadBalancerType: network
  # The port is open only while the frontend is ready, so that a TCP check says as much as /readyz.
  aws:elasticbeanstalk:environment:process:default:
    Port: 9735
    Protocol: TCP
    HealthCheckInterval: 10
  aws:elbv2:listener:default:
    ListenerEnabled: false
  aws:elbv2:listener:9735:
    ListenerEnabled: true
    Protocol: TCP
    DefaultProcess: default
  aws:ec2:instances:
    InstanceTypes: t4g.small
  aws:autoscaling:launchconfiguration:
    DisableIMDSv1: true
  aws:elasticbeanstalk:command:
    DeploymentPolicy: Rolling
Resources:
  # A draining frontend closes its port and so fails the health check. By default the balancer would then cut its peers.
  AWSEBV2LoadBalancerTargetGroup:
    Type: AWS::ElasticLoadBalancingV2::TargetGroup
    Properties:
      TargetGroupAttributes:
        - {Key: target_health_state.unhealthy.connection_termination.enabled, Value: "false"}
        - {Key: target_health_state.unhealthy.draining_interval_seconds, Value: "300"}
        - {Key: deregistration_delay.connection_termination.enabled, Value: "false"}
        - {Key: deregistration_delay.timeout_seconds, Value: "20"}
"""


def bundle(target: Path) -> list[str]:
    """Write it; the names of its members. Raises Refused where it can't be written."""
    version = release()
    members = {
        "Procfile": (PROCFILE, PLAIN),
        "run.sh": (RUN, EXECUTABLE),
        "requirements.txt": (f"-c constraints.txt\n{_requirements()}", PLAIN),
        "constraints.txt": ((PACKAGE / "install/templates/constraints.txt").read_text(), PLAIN),
        ".ebextensions/frontend.config": (SETTINGS, PLAIN),
        # Where importlib.metadata looks for the version: the code is copied here, not installed.
        f"{DISTRIBUTION}-{version}.dist-info/METADATA": (
            f"Metadata-Version: 2.1\nName: {DISTRIBUTION}\nVersion: {version}\n",
            PLAIN,
        ),
    }
    for path in sorted(PACKAGE.rglob("*.py")):
        members[f"node/{path.relative_to(PACKAGE).as_posix()}"] = (path.read_text(), PLAIN)
    try:
        with zipfile.ZipFile(target, "w", zipfile.ZIP_DEFLATED) as archive:
            for name, (text, mode) in members.items():
                info = zipfile.ZipInfo(name, EPOCH)
                info.compress_type = zipfile.ZIP_DEFLATED
                info.external_attr = (0o100000 | mode) << 16
                archive.writestr(info, text)
    except OSError as error:
        raise Refused(f"{target}: {error.strerror}; name a file that can be written") from error
    return list(members)


def _requirements() -> str:
    """The base and the extra `aws`. An extra's requirement names it in its marker."""
    wanted = (each.removesuffix('; extra == "aws"') for each in metadata.requires(DISTRIBUTION) or [])
    return "".join(f"{each}\n" for each in wanted if "extra ==" not in each)

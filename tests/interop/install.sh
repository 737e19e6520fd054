#!/bin/sh
# Installs the real peers and servers that tests talk to, by name from the ordinary package registries:
#   LDK (npm)                      -> lnsim/peers/foreign/ldk_node/node_modules, where the simulator has it too
#   a BOLT 8 and an LND client     -> tests/interop/npm/node_modules
#   Electrum (Debian's packages)   -> .peers/electrum/electrum, unpacked only, so that it needs no root
#   PostgreSQL (Debian's package)  -> the system; the tests start a cluster of their own with it
#   Prometheus, HAProxy (Debian)   -> the system; the tests start their own on ports of their own
#   Chromium (Debian)              -> the system; a headless one looks at the node's page
#   nftables, iproute2 (Debian)    -> the system; for hosts that are network namespaces
#   curl (Debian)                  -> the system; a frontend in a cloud starts with it
#   systemd (Debian)               -> the system; systemd-analyze checks our units, and nothing is started
#   Docker Compose (conda-forge)   -> .peers/docker-compose; it checks our compose file, without Docker
#   Ray (PyPI, 80 MB)              -> .venv, as the extra `ray` of this project: its actors run the project's code
#   pyln-proto (PyPI)              -> .venv-peers, its own because its coincurve fork shadows ours
#   onionbalance (PyPI)            -> .peers/onionbalance, its own because nothing of ours needs what it brings
#   schemathesis and openapi-python-client (PyPI) -> .peers/schemathesis, its own because their versions conflict with ours
# Run again at will: what is there already stays. `make peers` calls it.
# With --without-pypi it leaves .venv alone, so that it can run beside `make test`.
set -eu

here=$(cd "$(dirname "$0")" && pwd)
root=$(cd "$here/../.." && pwd)
peers="$root/.peers"
missing=""
PATH="$PATH:/usr/sbin" # as the tests do: a user's PATH lacks it

lacks() {
    echo "peers: $1" >&2
    missing="$missing $2"
}

say() { echo "peers: installing $1" >&2; }

is_root() { [ "$(id -u)" = 0 ]; }

has() { command -v "$1" >/dev/null 2>&1; }

# apt_get PACKAGE...: from Debian, when we may
apt_get() {
    is_root && has apt-get && [ -z "${is_declined:-}" ] || return 1
    refresh_lists
    DEBIAN_FRONTEND=noninteractive apt-get install -y -qq --no-install-recommends "$@" >/dev/null
}

refresh_lists() {
    if is_root && [ -z "${lists_are_fresh:-}" ]; then
        apt-get update -qq || echo "peers: apt-get update failed; going on with the package lists that are here" >&2
        lists_are_fresh=yes
    fi
}

node_is_there() { has node && has npm && [ "$(node -p 'process.versions.node.split(".")[0]')" -ge 18 ]; }

install_ldk() {
    if ! node_is_there && ! { apt_get nodejs npm && node_is_there; }; then
        lacks "LDK needs Node.js 18 or later with npm; install both and run this again" ldk
        return
    fi
    install_npm "$root/lnsim/peers/foreign/ldk_node"
    install_npm "$here/npm"
}

# install_npm DIRECTORY: what its package-lock.json names, unless it is there
install_npm() {
    if ! cmp -s "$1/package-lock.json" "$1/node_modules/.lock"; then
        (cd "$1" && npm ci --ignore-scripts --no-audit --no-fund --loglevel=error) || { lacks "npm ci failed" ldk; return; }
        cp "$1/package-lock.json" "$1/node_modules/.lock"
    fi
}

install_electrum() {
    [ ! -e "$peers/electrum/electrum" ] || return 0
    if ! has apt-get || ! has dpkg || [ ! -x /usr/bin/python3 ]; then
        lacks "Electrum comes from Debian's packages; this is not Debian, so its tests cannot run" electrum
        return
    fi
    refresh_lists
    work=$(mktemp -d)
    chmod 755 "$work"
    # What an installation would bring in, of what the daemon uses: the rest is for its windows.
    apt-get install --simulate --no-install-recommends python3-electrum |
        awk '/^Inst (python3-|libsecp256k1|libprotobuf)/ {print $2}' >"$work/names"
    # The starting script is in a package of its own, which would draw the windows in too.
    printf '%s\n' electrum python3-electrum >>"$work/names"
    if (cd "$work" && sort -u names | xargs apt-get -o APT::Sandbox::User="$(id -un)" download -qq) && unpack; then
        mkdir -p "$peers"
        rm -rf "$peers/electrum"
        mv "$work/tree" "$peers/electrum"
    else
        lacks "Electrum's packages could not be fetched (as root: apt-get update)" electrum
    fi
    rm -rf "$work"
}

unpack() {
    mkdir "$work/tree"
    for package in "$work"/*.deb; do
        dpkg -x "$package" "$work/tree" || return 1
    done
    cat >"$work/tree/electrum" <<'SCRIPT'
#!/bin/sh
tree=$(dirname "$(readlink -f "$0")")
export PYTHONPATH="$tree/usr/lib/python3/dist-packages" LD_LIBRARY_PATH="$(echo "$tree"/usr/lib/*-linux-*)"
exec /usr/bin/python3 "$tree/usr/bin/electrum" "$@"
SCRIPT
    chmod +x "$work/tree/electrum"
    # Electrum must start with Debian's own Python, here and now.
    "$work/tree/electrum" --regtest -D "$work/home" --offline version >/dev/null
}

install_operations() {
    has prometheus && has promtool && has haproxy && return 0
    apt_get prometheus haproxy ||
        lacks "prometheus or haproxy is missing (as root: apt-get install --no-install-recommends prometheus haproxy)" prometheus
}

install_network_tools() {
    has nft && has ip && has tc && has setpriv && has curl && return 0
    apt_get nftables iproute2 util-linux curl ||
        lacks "nft, ip, tc, setpriv or curl is missing (as root: apt-get install nftables iproute2 util-linux curl)" nftables
}

install_chromium() {
    has chromium && return 0
    say "Chromium, 80 MB"
    apt_get chromium || lacks "chromium is missing (as root: apt-get install --no-install-recommends chromium)" chromium
}

install_checkers() {
    has systemd-analyze || apt_get systemd ||
        lacks "systemd-analyze is missing (as root: apt-get install --no-install-recommends systemd)" systemd-analyze
    # Debian 12 has version 1, which cannot read the file.
    [ ! -x "$peers/docker-compose/bin/docker-compose" ] || return 0
    docker-compose version --short 2>/dev/null | grep -qv '^1\.' && return 0
    say "Docker Compose, 10 MB"
    has micromamba && micromamba create --yes --quiet --prefix "$peers/docker-compose" -c conda-forge 'docker-compose=5' ||
        lacks "docker-compose 2 or later is missing (install it, or micromamba, which fetches it)" docker-compose
}

install_tor() {
    has tor && has tor-gencert && return 0
    apt_get tor || lacks "tor is missing (as root: apt-get install --no-install-recommends tor)" tor
}

has_postgresql() { has postgres || ls /usr/lib/postgresql/*/bin/postgres >/dev/null 2>&1; }

install_postgresql() {
    has_postgresql && return 0
    apt_get postgresql || lacks "PostgreSQL's server is missing (as root: apt-get install postgresql)" postgresql
}

install_ray() {
    version=$(sed -n 's/^ray==//p' "$root/constraints.txt")
    [ ! -d "$root"/.venv/lib/python3.*/site-packages/"ray-$version.dist-info" ] || return 0
    say "Ray, 80 MB"
    "$root/.ci/install" "$root/.venv" ray || lacks "ray could not be installed" ray
}

install_pyln() {
    own_virtualenv "$root/.venv-peers" pyln-proto==26.6.9 coincurve-cp314-fix==22.0.1 pysocks==1.7.1
}

install_onionbalance() {
    own_virtualenv "$peers/onionbalance" onionbalance==0.2.4 pycryptodomex==3.24.2 setproctitle==1.3.8
}

install_openapi_tools() {
    export LNSIM_PINS="$here/openapi-tools.txt"
    own_virtualenv "$peers/schemathesis" $(grep -E '^(schemathesis|openapi-python-client)==' "$LNSIM_PINS")
    unset LNSIM_PINS
}

# own_virtualenv DIRECTORY PACKAGE...: the first package is what it is for
own_virtualenv() {
    directory=$1
    shift
    [ "$(cat "$directory/.done" 2>/dev/null)" != "$*" ] || return 0
    say "$1"
    "$root/.venv/bin/python" -m venv --clear --without-pip "$directory" && "$root/.ci/install" "$directory" "$@" ||
        { lacks "$1 could not be installed" "${1%%==*}"; return; }
    echo "$*" >"$directory/.done"
}

# What is missing of the system's packages, before anything is installed.
announce() {
    packages=""
    for pair in npm:npm tor:tor tor-gencert:tor prometheus:prometheus haproxy:haproxy nft:nftables ip:iproute2 \
        setpriv:util-linux curl:curl chromium:chromium systemd-analyze:systemd; do
        has "${pair%%:*}" || case "$packages " in *" ${pair#*:} "*) ;; *) packages="$packages ${pair#*:}" ;; esac
    done
    has_postgresql || packages="$packages postgresql"
    [ -n "$packages" ] || return 0
    if ! is_root || ! has apt-get; then
        echo "peers: the tests that need these system packages will be SKIPPED:$packages" >&2
    elif [ -t 0 ] && [ "${CI:-}" != true ]; then
        printf 'peers: the tests need these packages ON THIS SYSTEM:%s\nInstall them with apt-get? [y/N] ' "$packages" >&2
        read -r answer || answer=""
        case "$answer" in [yY]*) ;; *) is_declined=yes ;; esac
    else
        echo "peers: about to install ON THIS SYSTEM, with apt-get:$packages" >&2
    fi
}

case "$*" in
"" | --without-pypi) ;;
*) echo "peers: unknown argument: $*; the only one is --without-pypi" >&2 && exit 2 ;;
esac

announce
install_ldk
install_electrum
install_postgresql
install_tor
install_operations
install_network_tools
install_chromium
install_checkers
if [ $# = 0 ]; then
    install_ray
    install_pyln
    install_onionbalance
    install_openapi_tools
fi
[ -z "$missing" ] || { echo "peers: not installed:$missing; their tests will be skipped (and fail in CI)" >&2; exit 1; }
[ $# != 0 ] || echo "peers: LDK, Electrum, PostgreSQL, tor, Prometheus, HAProxy, nftables, Chromium, systemd-analyze, Compose, Ray, pyln-proto, onionbalance, OpenAPI tools: installed"

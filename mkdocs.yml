# `make docs`. The navigation is the table of docs/README.md.
site_name: lnsim
site_dir: build/manual
strict: true
use_directory_urls: false
hooks: [tests/docs/mkdocs_hooks.py]
theme:
  name: material
  font: false
  features: [content.code.copy, navigation.prune, search.highlight]
markdown_extensions:
  - pymdownx.superfences
  - toc:
      permalink: true
      # the same anchors as in the repository's own view
      slugify: !!python/object/apply:pymdownx.slugs.slugify {kwds: {case: lower}}
validation:
  omitted_files: warn
  unrecognized_links: warn
  anchors: warn

# Zensical's settings. build.py appends the navigation.
site_name: Loggos
docs_dir: pages
theme:
  custom_dir: theme
  font: false  # web fonts would come from the internet
  features: [content.code.copy, navigation.tabs, navigation.sections, navigation.indexes, navigation.footer, toc.follow]
  palette:
    - media: "(prefers-color-scheme: light)"
      scheme: default
      toggle: {icon: lucide/sun, name: Switch to dark mode}
    - media: "(prefers-color-scheme: dark)"
      scheme: slate
      toggle: {icon: lucide/moon, name: Switch to light mode}
plugins: [search, offline]
extra_javascript: [search-dialog.js, copy-commands.js]
extra_css: [manual.css]
# Only what GitHub also renders, and with GitHub's anchors.
markdown_extensions:
  - tables
  - sane_lists
  - toc:
      permalink: true
      toc_depth: 3
      slugify: !!python/object/apply:pymdownx.slugs.slugify {kwds: {case: lower}}
  - pymdownx.highlight
  - pymdownx.superfences:
      custom_fences:
        - {name: mermaid, class: mermaid, format: !!python/name:pymdownx.superfences.fence_code_format ""}

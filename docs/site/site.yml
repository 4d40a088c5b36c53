# The settings of Zensical. build.py copies this file next to the prepared pages.
site_name: Wiber
site_description: A fault-tolerant messaging system that you can see inside
docs_dir: pages
site_dir: site
copyright: MIT OR Apache-2.0

theme:
  variant: classic
  font: false
  logo: assets/favicon.svg
  favicon: assets/favicon.svg
  palette:
    - { media: "(prefers-color-scheme)", primary: custom, accent: custom }
    - { media: "(prefers-color-scheme: light)", scheme: default, primary: custom, accent: custom }
    - { media: "(prefers-color-scheme: dark)", scheme: slate, primary: custom, accent: custom }
  features: [content.code.copy, content.tabs.link, navigation.footer, navigation.sections, navigation.tabs, toc.follow]
extra_css: [assets/style/tokens.css, assets/style/fonts.css, assets/style/manual.css]
extra:
  # The search needs this script when the site is opened from files. By default it would come from a CDN.
  polyfills: [assets/iframe-worker.js]

# links.py checks the links, including those in HTML.
validation: false

plugins:
  - search
  - offline
  - mkdocstrings:
      handlers:
        python:
          paths: [!ENV WIBER_PYTHON_SOURCE]
          options:
            # The first one reads the comments that begin with `#:`.
            extensions: [griffe_sphinx, twins]
            filters: ["!^_", "^__call__$"]
            docstring_section_style: list
            inherited_members: true
            members_order: source
            merge_init_into_class: true
            separate_signature: true
            show_if_no_docstring: true
            show_attribute_values: false
            show_root_toc_entry: false
            show_signature_annotations: true
            show_source: false
            signature_crossrefs: true

markdown_extensions:
  - attr_list
  - tables
  - pymdownx.highlight
  - pymdownx.superfences
  - pymdownx.tabbed: { alternate_style: true }
  - pymdownx.tasklist: { custom_checkbox: true }
  - toc:
      permalink: true
      toc_depth: 3
      # The same anchors as on GitHub.
      slugify: !!python/object/apply:pymdownx.slugs.slugify { kwds: { case: lower } }

# This key must be the last one: build.py appends the pages that it does not list.
nav:
  - Start:
      - Overview: index.md
      - first-messages.md
      - concepts.md
      - guarantees.md
      - Install: install.md
      - dashboard.md
      - recordings.md
      - lessons.md
  - Messages:
      - topics.md
      - conversations.md
      - chat.md
      - browser.md
      - rooms.md
      - messages.md
      - moderation.md
      - moving-chats.md
      - app-port.md
      - time.md
      - Write a program:
          - The wiber command: cli.md
          - HTTP: http.md
          - Rust: rust.md
          - NATS: nats.md
  - Cluster:
      - Go to production:
          - Checklist: production.md
          - performance.md
          - kubernetes.md
          - security.md
          - monitoring.md
      - Operate a cluster:
          - operations.md
          - backup.md
          - upgrade.md
          - disks.md
          - following.md
          - recovery.md
          - troubleshooting.md
  - Jobs:
      - tutorial.md
      - Run jobs:
          - work.md
          - steps.md
          - pairs.md
          - schedules.md
          - outbox.md
      - Write a program:
          - python.md
          - django.md
          - typescript.md
      - Move to Wiber:
          - celery.md
          - bullmq.md
  - Reference:
      - Rules:
          - Jobs: work-reference.md
          - rights.md
      - Libraries:
          - reference/python/wiber.md
          - reference/python/wiber.testing.md
          - reference/python/wiber.outbox.md
          - reference/python/wiber.django.md
          - reference/typescript/index.md
          - reference/typescript/testing.md
          - reference/typescript/outbox.md
          - reference/typescript/conversation.md
      - Interfaces:
          - reference/commands.md
          - reference/http.md
          - protocol.md
          - configuration.md
  - The code:
      - Architecture: architecture.md
      - internals/internals.md
      - internals/glossary.md
      - internals/finding.md
      - internals/extending.md
      - internals/simulation.md
      - internals/compatibility.md
      - internals/developing.md
      - internals/releasing.md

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
      - start/first-messages.md
      - start/concepts.md
      - start/guarantees.md
      - Install: start/install.md
      - start/dashboard.md
      - start/recordings.md
      - start/lessons.md
  - Chat:
      - chat/chat.md
      - chat/browser.md
      - chat/conversations.md
      - chat/rooms.md
      - chat/messages.md
      - chat/moderation.md
      - chat/moving-chats.md
  - Topics:
      - topics/topics.md
      - topics/time.md
      - The wiber command: topics/cli.md
      - Rust: topics/rust.md
  - Jobs:
      - jobs/tutorial.md
      - Run jobs:
          - jobs/work.md
          - jobs/steps.md
          - jobs/schedules.md
          - jobs/outbox.md
      - Write a program:
          - jobs/python.md
          - jobs/django.md
          - jobs/typescript.md
      - Move to Wiber:
          - jobs/celery.md
          - jobs/bullmq.md
  - Operate:
      - Go to production:
          - Checklist: operate/production.md
          - operate/kubernetes.md
          - operate/security.md
          - operate/monitoring.md
      - Operate a cluster:
          - operate/operations.md
          - operate/backup.md
          - operate/upgrade.md
          - operate/disks.md
          - operate/following.md
          - operate/recovery.md
          - operate/troubleshooting.md
  - Reference:
      - Rules:
          - reference/chat.md
          - reference/app-port.md
          - Jobs: reference/jobs.md
          - reference/steps.md
          - reference/pairs.md
          - reference/rights.md
      - Operation:
          - reference/performance.md
          - reference/nodes.md
          - reference/backup.md
          - reference/metrics.md
          - changelog.md
      - Libraries:
          - reference/python/wiber.md
          - reference/python/wiber.testing.md
          - reference/python/wiber.outbox.md
          - reference/python/wiber.django.md
          - reference/typescript/index.md
          - reference/typescript/browser.md
          - reference/typescript/react.md
          - reference/typescript/testing.md
          - reference/typescript/outbox.md
          - reference/typescript/conversation.md
      - Interfaces:
          - reference/commands.md
          - HTTP: reference/http.md
          - reference/openapi.md
          - NATS: reference/nats.md
          - reference/protocol.md
          - reference/configuration.md
  - Internals:
      - Architecture: architecture.md
      - internals/internals.md
      - internals/glossary.md
      - internals/finding.md
      - internals/extending.md
      - internals/simulation.md
      - internals/compatibility.md
      - internals/developing.md
      - internals/releasing.md

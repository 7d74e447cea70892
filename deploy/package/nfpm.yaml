# The deb and the rpm package. deploy/build calls nfpm in a directory with these files.
name: leasemq
arch: ${ARCH}
version: ${VERSION}
section: net
maintainer: The leasemq authors
license: Apache-2.0
description: |
  message broker and job queue for work that must not be lost
  A worker holds each job under a lease, which ends when the worker's heartbeats
  stop. One program contains the broker and its command-line tools, and needs no
  external database.
depends: [passwd]
overrides:
  rpm:
    depends: [shadow-utils]
scripts:
  preinstall: package/preinstall
  postinstall: package/postinstall
  preremove: package/preremove
  postremove: package/postremove
rpm:
  buildhost: localhost
  group: System Environment/Daemons
contents:
  - {dst: /etc/leasemq, type: dir, file_info: {mode: 0755, group: leasemq}}
  - {src: leasemq, dst: /usr/bin/leasemq, file_info: {mode: 0755}}
  - {src: leasemq-gateway, dst: /usr/bin/leasemq-gateway, file_info: {mode: 0755}}
  - {src: leasemq.yaml, dst: /etc/leasemq/leasemq.yaml, type: config|noreplace, file_info: {mode: 0640, group: leasemq}}
  - {dst: /var/lib/leasemq, type: dir, file_info: {mode: 0750, owner: leasemq, group: leasemq}}
  - {src: package/leasemq.service, dst: /usr/lib/systemd/system/leasemq.service, file_info: {mode: 0644}}
  - {src: package/leasemq-outbox@.service, dst: /usr/lib/systemd/system/leasemq-outbox@.service, file_info: {mode: 0644}}
  - {src: package/leasemq-standby.service, dst: /usr/lib/systemd/system/leasemq-standby.service, file_info: {mode: 0644}}
  - {src: package/leasemq-worker@.service, dst: /usr/lib/systemd/system/leasemq-worker@.service, file_info: {mode: 0644}}
  - {src: man/, dst: /usr/share/man/man1, type: tree}
  - {src: completions/leasemq.bash, dst: /usr/share/bash-completion/completions/leasemq}
  - {src: completions/leasemq.zsh, dst: /usr/share/zsh/vendor-completions/_leasemq, packager: deb}
  - {src: completions/leasemq.zsh, dst: /usr/share/zsh/site-functions/_leasemq, packager: rpm}
  - {src: completions/leasemq.fish, dst: /usr/share/fish/vendor_completions.d/leasemq.fish}
  - {src: documents/, dst: /usr/share/doc/leasemq, type: tree}
  - {src: LICENSES, dst: /usr/share/doc/leasemq/copyright, packager: deb}
  - {src: LICENSES, dst: /usr/share/licenses/leasemq/LICENSES, type: license, packager: rpm}
  - {src: LICENSE, dst: /usr/share/licenses/leasemq/LICENSE, type: license, packager: rpm}

# Defines the .deb and the .rpm. Paths are relative to a target's staging directory.
name: walrelay
arch: ${ARCH}
platform: linux
version: ${VERSION}
section: net
maintainer: The walrelay authors <walrelay@example.com>
description: |
  Publishes a transactional outbox from PostgreSQL to Kafka
  walrelay follows the write-ahead log of an outbox table and puts each
  committed row on its Kafka topic.
license: Apache-2.0
contents:
  - {src: walrelay, dst: /usr/bin/walrelay, file_info: {mode: 0755}}
  - {src: walrelay.service, dst: /usr/lib/systemd/system/walrelay.service, file_info: {mode: 0644}}
  # postinstall.sh copies this file to /etc if it is missing there, so an upgrade that adds a
  # setting causes no configuration file conflict.
  - {src: walrelay.env, dst: /usr/share/walrelay/walrelay.env, file_info: {mode: 0644}}
  - {src: walrelay.1, dst: /usr/share/man/man1/walrelay.1, file_info: {mode: 0644}}
  - {src: walrelay.bash, dst: /usr/share/bash-completion/completions/walrelay, file_info: {mode: 0644}}
  - {src: walrelay.fish, dst: /usr/share/fish/vendor_completions.d/walrelay.fish, file_info: {mode: 0644}}
  - {src: walrelay.zsh, dst: /usr/share/zsh/vendor-completions/_walrelay, packager: deb, file_info: {mode: 0644}}
  - {src: walrelay.zsh, dst: /usr/share/zsh/site-functions/_walrelay, packager: rpm, file_info: {mode: 0644}}
  - {src: LICENSE, dst: /usr/share/doc/walrelay/copyright, file_info: {mode: 0644}}
  - {src: licences, dst: /usr/share/doc/walrelay/licences, type: tree}
  - {src: docs, dst: /usr/share/doc/walrelay/docs, type: tree}
  - {src: CHANGELOG.md, dst: /usr/share/doc/walrelay/CHANGELOG.md, file_info: {mode: 0644}}
  - {src: README.md, dst: /usr/share/doc/walrelay/README.md, file_info: {mode: 0644}}
  - {src: SECURITY.md, dst: /usr/share/doc/walrelay/SECURITY.md, file_info: {mode: 0644}}
  - {src: UPGRADING.md, dst: /usr/share/doc/walrelay/UPGRADING.md, file_info: {mode: 0644}}
scripts:
  postinstall: ../scripts/postinstall.sh
  preremove: ../scripts/preremove.sh
  postremove: ../scripts/postremove.sh
rpm:
  buildhost: localhost

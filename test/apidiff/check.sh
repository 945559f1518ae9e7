#!/bin/sh
# Fails if an importable package outside test/ has changed incompatibly since the given commit.
set -eu
release=$1
go=${GO:-go}
cd "$(dirname "$0")/../.."
work=$PWD/.cache/apidiff
mkdir -p "$work"
GOBIN=$work "$go" install golang.org/x/exp/cmd/apidiff@v0.0.0-20261211212107-2c960c75c82f

# Without test/ in the old API, its packages count as additions. apidiff ignores internal packages.
rm -rf "$work/source"
mkdir "$work/source"
git archive --output "$work/source.tar" "$release"
tar -xf "$work/source.tar" -C "$work/source"
rm -rf "$work/source/test" "$work/source/cmd" "$work/source/packaging" "$work/source/examples"
(cd "$work/source" && ../apidiff -m -w ../old.api walrelay)
rm -rf "$work/source" "$work/source.tar"
"$work/apidiff" -m -incompatible "$work/old.api" walrelay > "$work/changes" 2> "$work/log" ||
  { cat "$work/log" >&2; exit 1; }

if grep -vxFf test/apidiff/exceptions.txt "$work/changes"; then
  echo "apidiff: incompatible with $release: restore these identifiers or add deprecated forwarders" >&2
  exit 1
fi
echo "apidiff: compatible with $release ($(wc -l < "$work/changes") exceptions)"

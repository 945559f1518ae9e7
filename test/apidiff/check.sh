#!/bin/sh
# Fails if a documented Go name is missing or has another type than in the given commit, or if an example of that commit no longer builds.
set -eu
release=$1
go=${GO:-go}
cd "$(dirname "$0")/../.."
list=$PWD/test/apidiff/documented.txt
work=$PWD/.cache/apidiff
rm -rf "$work"
mkdir -p "$work/release" "$work/examples"
trap 'rm -rf "$work/release" "$work/release.tar" "$work/examples"' EXIT

git archive --output "$work/release.tar" "$release"
tar -xf "$work/release.tar" -C "$work/release"
"$go" build -o "$work/apidiff" ./test/apidiff
(cd "$work/release" && ../apidiff "$list") > "$work/old"
"$work/apidiff" "$list" > "$work/new"

# A name that the release lacks was documented later.
awk 'NR == FNR { now[$1] = $0; if ($2 == "missing") print; next }
  $2 != "missing" && now[$1] != $0 { print "was: " $0; print "now: " ($1 in now ? now[$1] : $1 " missing") }' "$work/new" "$work/old" > "$work/changes"
if [ -s "$work/changes" ]; then
  cat "$work/changes" >&2
  echo "apidiff: incompatible with $release: restore these names and their types" >&2
  exit 1
fi

# The release's sample programs, its packages' examples and the complete programs in its manual become packages of this module.
cp -R "$work"/release/examples/go/* "$work/examples"
for file in "$work"/release/*/example_test.go; do
  folder=$work/examples/$(basename "$(dirname "$file")")_example
  mkdir "$folder"
  cp "$file" "$folder/example.go"
done
awk -v examples="$work/examples" '/^```/ { file = "" }
  previous == "```go" && $0 == "package main" { folder = examples "/manual" ++n; system("mkdir \"" folder "\""); file = folder "/main.go" }
  file { print > file }
  { previous = $0 }' "$work"/release/docs/*/*.md
set -- "$work"/examples/*/
"$go" build "$@"

echo "apidiff: compatible with $release ($(wc -l < "$work/new") names, $# examples)"

# Runs Make targets for the other workflows, each in a job of its own.
name: Make

on:
  workflow_call:
    inputs:
      targets:
        description: The targets with their arguments, as a JSON array
        type: string
        required: true
      minutes:
        description: The time limit of each job
        type: number
        required: true
      keep-builds:
        description: Whether the jobs may reuse the packages that earlier runs have compiled
        type: boolean
        default: false

permissions: {}

jobs:
  make:
    name: ${{ matrix.target }}
    strategy:
      fail-fast: false
      matrix:
        target: ${{ fromJSON(inputs.targets) }}
    permissions:
      contents: read
    runs-on: ubuntu-24.04
    timeout-minutes: ${{ inputs.minutes }}
    # .ci/install and the tests need Debian and root. Buildah mounts file systems, orphaned server processes must
    # be reaped, and the PostgreSQL servers share /dev/shm.
    container:
      image: golang:1.26.12-bookworm
      options: --privileged --init --shm-size 2g
      volumes:
        - /usr/share/miniconda:/usr/share/miniconda
    env:
      GOCACHE: /var/cache/builds/go
      STATICCHECK_CACHE: /var/cache/builds/staticcheck
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with:
          fetch-depth: 0 # the upgrade tests and apidiff build earlier releases
          persist-credentials: false
      - name: Own the checkout, or git refuses to read it
        run: chown -R root:root .
      - name: Cache the Go modules
        uses: actions/cache@27d5ce7f107fe9357f9df03efb73ab90386fccae # v5.0.5
        with:
          path: /go/pkg/mod/cache/download
          key: modules-${{ hashFiles('go.sum') }}
      # The dependencies take most of the compiler's time, so the cache is renewed only if they change.
      - name: Cache the compiled packages
        if: inputs.keep-builds
        uses: actions/cache@27d5ce7f107fe9357f9df03efb73ab90386fccae # v5.0.5
        with:
          path: /var/cache/builds
          key: builds-${{ matrix.target }}-${{ hashFiles('go.mod', 'go.sum', 'Makefile') }}
      # Each target downloads other servers. The hashed files name their versions. The runner computes the key again
      # after the job, as a user who cannot read all of .cache, so no pattern may search the whole checkout.
      - name: Cache PostgreSQL, Kafka and Maven's other downloads
        uses: actions/cache@27d5ce7f107fe9357f9df03efb73ab90386fccae # v5.0.5
        with:
          path: |
            /var/cache/walrelay
            /root/.m2/repository
          key: servers-${{ matrix.target }}-${{ hashFiles('internal/localdev/releases.go', 'test/harness/**', 'test/debezium/**', 'examples/java/pom.xml', 'test/frameworks/testdata/*/pom.xml', 'test/integration/events/testdata/clients/java/pom.xml') }}
          restore-keys: servers-${{ matrix.target }}-
      - name: Install micromamba with the runner's conda
        run: |
          /usr/share/miniconda/bin/conda create --quiet --yes --prefix /opt/micromamba --override-channels --channel conda-forge micromamba
          ln -s /opt/micromamba/bin/micromamba /usr/local/bin/
      - run: .ci/install
      - name: make ${{ matrix.target }}
        env:
          TARGET: ${{ matrix.target }}
          HARNESS_STRICT: "1"
        run: PATH="$PATH:$PWD/.cache/bin" HARNESS_LOGS="$PWD/.cache/server-logs" make $TARGET
      - name: Keep the logs of the tests and their servers
        if: failure() || cancelled() # the time limit cancels a job
        uses: actions/upload-artifact@bbbca2ddaa5d8feaa63e36b76fdaad77386f024f # v7.0.0
        with:
          name: logs of ${{ matrix.target }}, attempt ${{ github.run_attempt }}
          path: |
            .cache/tests/logs
            .cache/server-logs
          include-hidden-files: true
          retention-days: 14

name: Release

on:
  push:
    tags: ["v*"]
  # A manual run on a branch builds everything, but drafts no release.
  workflow_dispatch:

permissions:
  contents: read

defaults:
  run:
    shell: bash

jobs:
  # Also rejects a tag that does not name the workspace's version.
  book:
    runs-on: ubuntu-24.04
    outputs:
      version: ${{ steps.build.outputs.version }}
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - id: build
        run: |
          version=$(sed -n 's/^version = "\(.*\)"$/\1/p' Cargo.toml)
          [[ $GITHUB_REF_TYPE != tag ]] || test "$GITHUB_REF_NAME" = "v$version"
          echo "version=$version" >>"$GITHUB_OUTPUT"
          name=fencepost-$version-manual
          scripts/book.sh "$name"
          tar -czf "$name.tar.gz" "$name"
      - uses: actions/upload-artifact@v7
        with:
          name: book
          path: "*-manual.tar.gz"
          if-no-files-found: error

  binaries:
    needs: book
    name: ${{ matrix.runner }}
    strategy:
      fail-fast: false
      matrix:
        # Linux binaries from this container need glibc 2.34 or later.
        include:
          - { runner: ubuntu-24.04, container: "rust:1.95-bookworm" }
          - { runner: ubuntu-24.04-arm, container: "rust:1.95-bookworm" }
          - { runner: macos-15, container: "" }
    runs-on: ${{ matrix.runner }}
    container: ${{ matrix.container }}
    timeout-minutes: 120
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - name: Install Rust and the GNU tools that the scripts need
        if: runner.os == 'macOS'
        run: |
          rustup default 1.95
          brew install bash coreutils findutils gnu-sed gnu-tar
          for formula in coreutils findutils gnu-sed gnu-tar; do
            echo "$(brew --prefix "$formula")/libexec/gnubin"
          done >>"$GITHUB_PATH"
      # The pinned confluent-kafka has no wheel for a later Python.
      - uses: actions/setup-python@v6
        if: runner.os == 'macOS'
        with:
          python-version: "3.14"
      - run: scripts/setup-clients.sh maturin
      - run: scripts/release.sh dist
      - run: scripts/test/wheel.sh dist/*.whl
      - uses: actions/upload-artifact@v7
        with:
          name: binaries-${{ matrix.runner }}
          path: dist
          if-no-files-found: error

  image:
    needs: book
    name: image for ${{ matrix.arch }}
    strategy:
      fail-fast: false
      matrix:
        include:
          - { runner: ubuntu-24.04, arch: amd64 }
          - { runner: ubuntu-24.04-arm, arch: arm64 }
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 120
    env:
      ARCH: ${{ matrix.arch }}
      VERSION: ${{ needs.book.outputs.version }}
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - name: Build the image, and commit a transaction in it
        run: |
          docker build -t fencepost -t "fencepost:$VERSION" .
          docker run -d --name broker "fencepost:$VERSION"
          timeout 60 sh -c 'until docker exec broker fencepost health --ready; do sleep 1; done'
          echo hello | docker exec -i broker fencepost produce greetings --txn first
          test "$(docker exec broker fencepost consume greetings -o beginning -e)" = hello
          docker save fencepost | gzip >"fencepost-$VERSION-image-$ARCH.tar.gz"
      - uses: actions/upload-artifact@v7
        with:
          name: image-${{ matrix.arch }}
          path: "*-image-*.tar.gz"
          if-no-files-found: error

  # A maintainer publishes the draft.
  draft:
    if: github.ref_type == 'tag'
    needs: [binaries, image]
    runs-on: ubuntu-24.04
    permissions:
      contents: write
    env:
      GH_TOKEN: ${{ github.token }}
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: actions/download-artifact@v8
        with:
          path: dist
          merge-multiple: true
      - run: |
          (cd dist && sha256sum -- fencepost-* >SHA256SUMS)
          # The changelog's relative links would not work on the release's page.
          files=$GITHUB_SERVER_URL/$GITHUB_REPOSITORY/blob/$GITHUB_REF_NAME
          awk -v version="${GITHUB_REF_NAME#v}" '/^## / { inside = $2 == version; next } inside' \
            CHANGELOG.md | sed "s|](docs/|]($files/docs/|g" >notes.md
          gh release create "$GITHUB_REF_NAME" dist/* --draft --verify-tag --notes-file notes.md

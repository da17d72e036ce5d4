# Publishes the files of .ci/release and the container image for a tag. A run that is started by hand publishes nothing.
# See docs/internals/releasing.md.
name: Release

on:
  push:
    tags: ["v[0-9]*"]
  workflow_dispatch:

permissions:
  contents: read

jobs:
  build:
    name: ${{ matrix.platform }}
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 180
    # A platform that fails uploads no files, and so is left out of the release.
    continue-on-error: ${{ !matrix.required }}
    strategy:
      fail-fast: false
      matrix:
        include:
          - { platform: linux-x64, runner: ubuntu-24.04, required: true }
          - { platform: linux-arm64, runner: ubuntu-24.04-arm, required: false }
          - { platform: darwin-arm64, runner: macos-15, required: false }
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: ./.github/actions/rust
      - uses: actions/setup-python@v6
        with:
          python-version-file: .python-version
      - uses: actions/setup-node@v5
        with:
          node-version: 26
      # Tests that need root or further tools are skipped. The workflow Checks runs them.
      - run: CI=false cargo test --locked
      - run: bash .ci/release ${TAG:+--tag "$TAG"} target/release-files
        env:
          TAG: ${{ github.event_name == 'push' && github.ref_name || '' }}
          DEBFULLNAME: ${{ vars.DEBFULLNAME }}
          DEBEMAIL: ${{ vars.DEBEMAIL }}

      # Ubuntu allows a network namespace only to root.
      - if: runner.os == 'Linux'
        run: sudo --preserve-env env "PATH=$PATH" "HOME=$HOME" bash .ci/check-release target/release-files
      - if: runner.os != 'Linux'
        run: bash .ci/check-release target/release-files
      - uses: actions/upload-artifact@v5
        with:
          name: files-${{ matrix.platform }}
          path: target/release-files

  merge:
    needs: build
    runs-on: ubuntu-24.04
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: actions/download-artifact@v5
        with:
          pattern: files-*
          path: target/platforms
      # A single artifact is unpacked without a directory of its own, so the directories are found by their checksums.
      - run: find target/platforms -name SHA256SUMS -printf '%h\n' | sort -r | xargs bash .ci/release-merge target/release-files
      - uses: actions/upload-artifact@v5
        with:
          name: release
          path: target/release-files

  files:
    needs: merge
    if: github.event_name == 'push'
    runs-on: ubuntu-24.04
    permissions:
      contents: write
    steps:
      - uses: actions/download-artifact@v5
        with:
          name: release
      - run: gh release create "$GITHUB_REF_NAME" --repo "$GITHUB_REPOSITORY" --verify-tag --prerelease="$IS_CANDIDATE" --notes 'See CHANGELOG.md.' ./*
        env:
          IS_CANDIDATE: ${{ contains(github.ref_name, '-') }}
          GH_TOKEN: ${{ github.token }}

  # In both registries the binaries go first, so that no package is visible before those that it needs.
  pypi:
    needs: files
    if: vars.PUBLISH_PYPI == 'true'
    runs-on: ubuntu-24.04
    environment: pypi
    permissions:
      id-token: write
    steps:
      - uses: actions/download-artifact@v5
        with:
          name: release
      - run: pipx install --pip-args='--only-binary=:all:' uv==0.14.0
      - run: |
          publish() { uv publish --trusted-publishing always "$@"; }
          publish mortarmq_server-*-none-ma*.whl
          publish mortarmq_server-*-none-any.whl
          wheel=$(echo mortarmq-*.whl)
          publish "$wheel" "${wheel%-py3-*}.tar.gz"

  npm:
    needs: files
    if: vars.PUBLISH_NPM == 'true'
    runs-on: ubuntu-24.04
    environment: npm
    permissions:
      id-token: write
    steps:
      - uses: actions/download-artifact@v5
        with:
          name: release
      - uses: actions/setup-node@v5
        with:
          node-version: 26
      - run: |
          version=${GITHUB_REF_NAME#v}
          channel=latest
          [[ $version != *-* ]] || channel=next
          for package in ./mortarmq-server-*-*-"$version.tgz" "./mortarmq-server-$version.tgz" "./mortarmq-$version.tgz"; do
            npm publish --tag "$channel" "$package"
          done

  image:
    needs: merge
    if: github.event_name == 'push'
    runs-on: ubuntu-24.04
    permissions:
      contents: read
      packages: write
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - run: |
          image=${REGISTRY:?set the repository variable REGISTRY}/${GITHUB_REPOSITORY,,}:${GITHUB_REF_NAME#v}
          docker build --tag "$image" .
          docker login "$REGISTRY" --username "$GITHUB_ACTOR" --password-stdin <<<"$TOKEN"
          docker push "$image"
        env:
          REGISTRY: ${{ vars.REGISTRY }}
          TOKEN: ${{ github.token }}

name: Release

on:
  push:
    tags: ["v*"]

permissions:
  contents: read

jobs:
  test:
    uses: ./.github/workflows/ci.yml
    with:
      suite: --all

  build:
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    container:
      image: rust:1.100-bookworm
      # For buildah.
      options: --privileged
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - uses: mamba-org/setup-micromamba@v3
        with:
          init-shell: none
      # The workspace belongs to the runner's user, and the job runs as root.
      - run: git config --system --add safe.directory "$GITHUB_WORKSPACE"
      - run: deploy/release.sh "$GITHUB_REF_NAME" target/dist
      - uses: actions/upload-artifact@v7
        with:
          name: release
          path: target/dist
          if-no-files-found: error

  publish:
    needs: [test, build]
    runs-on: ubuntu-24.04
    permissions:
      contents: write
    steps:
      - uses: actions/download-artifact@v8
        with:
          name: release
      - uses: softprops/action-gh-release@v3
        with:
          draft: true
          files: "*"
          fail_on_unmatched_files: true

name: Release

on:
  push:
    tags: ["v*"]

permissions:
  contents: read

jobs:
  dist:
    runs-on: ubuntu-24.04
    timeout-minutes: 240
    # The programs must not need a newer C library than the image has. buildah needs the privileges to mount.
    container:
      image: rust:1.95-bookworm
      options: --privileged
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - name: Check that the tag matches the version
        run: scripts/version check "$GITHUB_REF_NAME"
      - name: Let Git read a checkout that another user owns
        run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      # The provider's image needs a self-contained Node.js, which conda-forge's is not.
      - uses: actions/setup-node@v4
        with:
          node-version: 22
      # The Makefile installs Helm with it.
      - uses: mamba-org/setup-micromamba@v2
        with:
          micromamba-binary-path: /usr/local/bin/micromamba
          init-shell: none
      - name: Write the artifacts
        run: make dist
      - name: Test the images
        run: make image-test PROGRAMS="$HOME/.cache/kindred/target/release"
      - uses: actions/upload-artifact@v4
        with:
          name: kindred-${{ github.ref_name }}
          path: dist/
          if-no-files-found: error

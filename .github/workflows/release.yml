# Builds and publishes a release when its tag is pushed. Started by hand, it only builds.
# docs/internals/releasing.md has the steps, and the settings that it needs.
name: release

on:
  push:
    tags: ["v[0-9]+.[0-9]+.[0-9]+"]
  workflow_dispatch:

permissions:
  contents: read

jobs:
  full:
    uses: ./.github/workflows/full.yml

  make:
    strategy:
      fail-fast: false
      matrix:
        include:
          - {runner: ubuntu-24.04, parts: chart pure compiled image, files: "taskq*"}
          - {runner: ubuntu-24.04-arm, parts: image, files: "*-image-*"}
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - name: Check that the tag names the version
        if: github.event_name == 'push'
        run: grep -Fx "version = \"${GITHUB_REF_NAME#v}\"" pyproject.toml
      - uses: actions/setup-python@v6
        with:
          python-version-file: .python-version
      - run: make release PARTS="${{ matrix.parts }}"
        env:
          TASKQ_BUILD: pure # for .venv, which only runs the tools
      - uses: actions/upload-artifact@v7
        with:
          name: make-${{ matrix.runner }}
          path: dist/${{ matrix.files }}
          if-no-files-found: error

  plyvel:
    strategy:
      fail-fast: false
      matrix:
        runner: [ubuntu-24.04, ubuntu-24.04-arm]
    runs-on: ${{ matrix.runner }}
    # The wheel takes the system's LevelDB. That of the runner would need a newer glibc than Debian 12 has.
    container: python:3.14-bookworm
    timeout-minutes: 30
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - run: git config --global --add safe.directory "$PWD" # another user owns the folder
      - run: apt-get update && apt-get install --yes libleveldb-dev
      - run: make release PARTS=plyvel
        env:
          TASKQ_BUILD: pure # for .venv, which only runs the tools
      - uses: actions/upload-artifact@v7
        with:
          name: plyvel-${{ matrix.runner }}
          path: dist/plyvel-*.whl
          if-no-files-found: error

  wheels:
    strategy:
      fail-fast: false
      matrix:
        runner: [ubuntu-24.04-arm, macos-15, macos-15-intel]
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: actions/setup-python@v6
        with:
          python-version-file: .python-version
      - run: pip install cibuildwheel==4.4.0 && cibuildwheel --output-dir dist
        env:
          # Not 3.15: the package index has no wheel of LevelDB's binding for it.
          CIBW_BUILD: cp314-*
          CIBW_SKIP: "*-musllinux_*"
          # It also applies to the trial, which then fails unless the extension loads.
          CIBW_ENVIRONMENT: TASKQ_BUILD=compiled PIP_ONLY_BINARY=cryptography
          CIBW_TEST_EXTRAS: broker
          CIBW_TEST_COMMAND: cp {project}/deploy/release/trial.py . && python trial.py
      - uses: actions/upload-artifact@v7
        with:
          name: wheels-${{ matrix.runner }}
          path: dist/*.whl
          if-no-files-found: error

  publish:
    if: github.event_name == 'push'
    needs: [full, make, plyvel, wheels]
    runs-on: ubuntu-24.04
    timeout-minutes: 20
    environment: release
    permissions:
      contents: write
      id-token: write # the package index trusts this job, so no token is stored
    steps:
      - uses: actions/download-artifact@v8
        with:
          path: dist
          merge-multiple: true
      - run: mkdir packages && cp dist/taskq_cluster-* packages
      - uses: pypa/gh-action-pypi-publish@release/v1
        with:
          packages-dir: packages
          skip-existing: true # so that this job can be repeated if its last step fails
      - name: Attach all files to a release
        working-directory: dist
        env:
          GH_TOKEN: ${{ github.token }}
          GH_REPO: ${{ github.repository }}
        run: |
          sha256sum plyvel-* taskq* >SHA256SUMS
          gh release create "$GITHUB_REF_NAME" --verify-tag --notes "CHANGELOG.md lists the changes." ./* ||
            gh release upload "$GITHUB_REF_NAME" --clobber ./*

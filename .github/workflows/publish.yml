# Publishes a tag such as v0.3.0 to PyPI; see "Releasing" in CONTRIBUTING.md.
name: Publish

on:
  push:
    tags: ["v*"]

permissions: {}

jobs:
  build:
    runs-on: ubuntu-latest
    timeout-minutes: 15
    permissions:
      contents: read
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false

      - uses: actions/setup-python@v5
        with:
          python-version: "3.15"

      - name: Compare the tag with the version
        run: |
          version=$(python -c 'import runpy; print(runpy.run_path("src/dibs/version.py")["VERSION"])')
          if [ "$GITHUB_REF_NAME" != "v$version" ]; then
            echo "::error::The tag is $GITHUB_REF_NAME, but src/dibs/version.py has $version."
            exit 1
          fi

      - name: Build and test the distributions
        run: make test-package PYTHON=python REPOSITORY="$GITHUB_SERVER_URL/$GITHUB_REPOSITORY"

      - uses: actions/upload-artifact@v4
        with:
          name: dist
          path: dist/
          if-no-files-found: error

  # Only this job can get a token from PyPI, and it runs no code of the repository or its dependencies.
  publish:
    needs: build
    runs-on: ubuntu-latest
    timeout-minutes: 10
    environment: pypi
    permissions:
      id-token: write
    steps:
      - uses: actions/download-artifact@v4
        with:
          name: dist
          path: dist/

      - uses: pypa/gh-action-pypi-publish@release/v1

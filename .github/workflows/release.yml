# Publishes the packages and the site from a tag. See docs/development/releasing.md.
# The jobs that can write run no code of the repository or of its dependencies.
name: Release

on:
  push:
    tags: ["v[0-9]+.[0-9]+.[0-9]+"]

permissions:
  contents: read

concurrency: release

jobs:
  checks:
    runs-on: ubuntu-24.04
    timeout-minutes: 10
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with:
          persist-credentials: false
      - name: The tag matches the version
        run: |
          version=${GITHUB_REF_NAME#v}
          fail() { echo "::error file=$1::$1: $2, and tag again"; exit 1; }
          for file in package.json package-lock.json; do
            [ "$(jq -r .version "$file")" = "$version" ] || fail "$file" "set the version to $version"
          done
          grep -qxF "version: $version" ansible/galaxy.yml || fail ansible/galaxy.yml "set the version to $version"
          for file in CHANGELOG.md ansible/CHANGELOG.md; do
            grep -qxE "## $version \([0-9]{4}-[0-9]{2}-[0-9]{2}\)" "$file" || fail "$file" "add the heading '## $version (YYYY-MM-DD)'"
          done
      - name: No dependency has a known vulnerability
        # Any advisory counts, because the bundled packages are development dependencies too.
        run: |
          npm audit
          npm audit --audit-level=high --prefix .github/site

  tests:
    needs: checks
    uses: ./.github/workflows/ci.yml

  packages:
    needs: checks
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    # Users reproduce the packages on Debian 12.
    container: node:22-bookworm
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with:
          persist-credentials: false
      # The checkout belongs to the runner's user, and the build runs git as root.
      - run: git config --system --add safe.directory "$GITHUB_WORKSPACE"
      - run: apt-get update && apt-get install -y --no-install-recommends rpm
      - run: npm ci
      - run: npm run packages
      - name: The package installs, and has the tag's version
        run: |
          apt-get install -y ./dist/packages/ironmesh_*_amd64.deb
          meshctl --version | grep -F "meshctl ${GITHUB_REF_NAME#v} ("
      - uses: actions/upload-artifact@bbbca2ddaa5d8feaa63e36b76fdaad77386f024f # v7.0.0
        with:
          name: packages
          path: dist/packages
          if-no-files-found: error

  site:
    needs: checks
    runs-on: ubuntu-24.04
    timeout-minutes: 20
    permissions:
      contents: read
      pages: read
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with:
          persist-credentials: false
      - name: Read the site's path, which needs GitHub Pages to be enabled
        run: |
          url=$(gh api "repos/$GITHUB_REPOSITORY/pages" --jq .html_url)
          echo "SITE_BASE=$(cut -d/ -f4- <<<"$url")" >>"$GITHUB_ENV"
        env:
          GH_TOKEN: ${{ github.token }}
      - run: npm run docs:site
      - uses: actions/upload-pages-artifact@fc324d3547104276b827a68afc52ff2a11cc49c9 # v5.0.0
        with:
          path: dist/site

  publish-packages:
    needs: [tests, packages, site]
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    permissions:
      contents: write
    steps:
      - uses: actions/download-artifact@3e5f45b2cfb9172054b4087a40e8e0b5a5461e7c # v8.0.1
        with:
          name: packages
      - run: sha256sum --check SHA256SUMS
      - run: >-
          gh release create "$GITHUB_REF_NAME" ./* --repo "$GITHUB_REPOSITORY" --verify-tag
          --title "Ironmesh ${GITHUB_REF_NAME#v}"
          --notes "See the [changelog]($GITHUB_SERVER_URL/$GITHUB_REPOSITORY/blob/$GITHUB_REF_NAME/CHANGELOG.md)."
        env:
          GH_TOKEN: ${{ github.token }}

  publish-site:
    needs: publish-packages
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    permissions:
      pages: write
      id-token: write
    environment:
      name: github-pages
      url: ${{ steps.deployment.outputs.page_url }}
    steps:
      - uses: actions/deploy-pages@cd2ce8fcbc39b97be8ca5fce6e763baed58fa128 # v5.0.0
        id: deployment

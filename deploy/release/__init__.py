"""`make release`: builds and checks the files of a release. docs/releasing.md has the steps."""

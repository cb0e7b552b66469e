// Package doctest tests the pages in docs. It runs their Go snippets, and checks that their links, errors
// and file names exist. It also holds the code's imports against the layers in docs/design.md.
package doctest

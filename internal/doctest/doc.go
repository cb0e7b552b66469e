// Package doctest reads the pages of the manual. It checks that their links, errors and file names exist, and that
// a test runs each of their Go snippets. Those tests are in the packages of their subjects. It also holds the
// code's imports against the layers in docs/design.md.
package doctest

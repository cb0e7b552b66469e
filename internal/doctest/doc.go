// Package doctest reads the pages of the manual. It checks that their links, errors and file names exist, and that
// a test runs each of their Go snippets. Those tests are in the packages of their subjects. It also checks that the
// headings that the code names exist, that no page or comment cites a commit, and that the code's imports follow
// the layers in docs/design.md.
package doctest

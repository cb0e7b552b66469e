// Package doctest tests the pages in docs. It runs their Go snippets, and checks that their links, errors
// and file names exist.
package doctest

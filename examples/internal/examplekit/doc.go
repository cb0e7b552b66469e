// Package examplekit has what the examples share: a cluster with topics, a reader for the
// results, and two ways to kill a part of the program. You need none of it to use the
// module.
package examplekit

// Package examplekit contains helpers shared by the examples: a cluster with topics, readers
// for the results, and a way to simulate a crash by cutting a client's connections. You need
// none of it to use the module.
package examplekit

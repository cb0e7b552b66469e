// Package query reads a cluster's topics, configs, offsets and records for the library and the command.
//
// A function that takes a context sends its requests on the lookup lane. A caller that needs another
// lane, target or retry rule takes a function named ...Call, adjusts the [transport.Call] and sends it
// itself. A function named ...Of then reads the response.
//
// The requests are built by internal/kafka/request, which transport uses too.
package query

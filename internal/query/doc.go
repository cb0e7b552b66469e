// Package query reads topics and configs for the library and the command.
package query

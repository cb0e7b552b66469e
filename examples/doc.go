// Package examples contains example programs. Start with session. README.md in this directory
// gives each program's purpose and command.
package examples

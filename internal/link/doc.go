// Package link holds the two registrations that init functions make: the hook interfaces of the packages
// in the program, and txnsession's repair for a loop's dead members. Both are read-only afterward. Any other
// access to a public type's internals goes through package door.
package link

// Package link holds txnsession's repair for a loop's dead members, which an init function registers. Any
// other access to a public type's internals goes through package door.
package link

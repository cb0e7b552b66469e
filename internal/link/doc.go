// Package link gives the packages of this module access to each other's
// internals without exporting them to users. Each variable is set once, by the
// init function of the package that owns the type, and is read-only afterward.
// Parameters have type any because link cannot import those packages.
package link

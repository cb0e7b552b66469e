// Package install tests that the manual's install lines work in a new module, from the working tree and
// from git. The tests compile the module again, so only .ci/recompile runs them.
package install

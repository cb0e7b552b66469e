// Package kgocompat holds what the library assumes of kgo beyond its API, and all of the library's reflection.
package kgocompat

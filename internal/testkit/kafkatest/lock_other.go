//go:build !unix

package kafkatest

import (
	"os"
)

// tryLock fails: without file locks, two processes would remove each other's files.
func tryLock(string) (*os.File, error) {
	return nil, errNotUnix
}

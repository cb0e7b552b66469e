package kgocompat

import "fmt"

// TestedVersion is the release of franz-go that go.mod requires.
const TestedVersion = "v1.22.5"

// unsupportedf returns the error for an assumption that does not hold. Its arguments say what was found instead.
func unsupportedf(format string, args ...any) error {
	return fmt.Errorf("unsupported franz-go version: %s; upgrade ktxn, or use github.com/twmb/franz-go %s, with which it was tested",
		fmt.Sprintf(format, args...), TestedVersion)
}

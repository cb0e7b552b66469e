//go:build !unix

package child

import "os/exec"

// On these platforms, a killed process exits with code 1.
func diedOfSignal(exit *exec.ExitError) bool { return exit.ExitCode() == 1 }

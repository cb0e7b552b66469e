//go:build !unix

package once

import (
	"errors"
	"syscall"
)

func workerAttr() *syscall.SysProcAttr { return nil }

func (*process) stop() error   { return errors.ErrUnsupported }
func (*process) resume() error { return errors.ErrUnsupported }

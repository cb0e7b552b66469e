//go:build interop

package interop_test

import (
	"fmt"
	"os"
	"testing"

	"go.uber.org/goleak"

	"github.com/ktxn/ktxn/internal/testkit/kafkatest"
)

func TestMain(m *testing.M) {
	if len(os.Args) > 1 && os.Args[1] == "copy" {
		fmt.Fprintln(os.Stderr, runLoop(os.Args[2:]))
		os.Exit(1)
	}
	goleak.VerifyTestMain(kafkatest.Main(m))
}

package e2e_test

import (
	"fmt"
	"os"
	"testing"

	"go.uber.org/goleak"

	"github.com/ktxn/ktxn/internal/testkit/child"
	"github.com/ktxn/ktxn/internal/testkit/kafkatest"
)

func TestMain(m *testing.M) {
	if child.IsChild() {
		fmt.Fprintln(os.Stderr, crashingService(os.Args[1:]))
		os.Exit(1)
	}
	goleak.VerifyTestMain(kafkatest.Main(m))
}

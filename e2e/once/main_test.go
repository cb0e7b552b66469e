package once_test

import (
	"os"
	"testing"

	"go.uber.org/goleak"

	"github.com/ktxn/ktxn/e2e/once"
	"github.com/ktxn/ktxn/internal/testkit/kafkatest"
)

func TestMain(m *testing.M) {
	if once.IsWorker() {
		os.Exit(once.Work())
	}
	goleak.VerifyTestMain(kafkatest.Main(m))
}

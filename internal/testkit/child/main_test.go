package child_test

import (
	"fmt"
	"os"
	"testing"
	"time"

	"go.uber.org/goleak"

	"github.com/ktxn/ktxn/internal/testkit/child"
)

func TestMain(m *testing.M) {
	if child.IsChild() {
		runChild(os.Args[1])
		return
	}
	goleak.VerifyTestMain(m)
}

// runChild is the main function of the processes that TestChild starts.
func runChild(end string) {
	fmt.Println("child", end)
	switch end {
	case "dies":
		func() {
			defer fmt.Println("no deferred call runs")
			child.Die()
		}()
	case "fails":
		fmt.Fprintln(os.Stderr, "the reason")
		os.Exit(2)
	case "waits":
		<-time.After(time.Hour) // without cgo, the runtime reports select {} as a deadlock
	}
}

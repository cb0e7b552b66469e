package main

import (
	"testing"

	"go.uber.org/goleak"

	"github.com/ktxn/ktxn/internal/testkit/child"
	"github.com/ktxn/ktxn/internal/testkit/kafkatest"
)

func TestMain(m *testing.M) {
	if child.IsChild() {
		main()
		return
	}
	goleak.VerifyTestMain(kafkatest.Main(m))
}

package kafkatest

import (
	"context"
	"encoding/hex"
	"strings"
	"testing"
	"time"
)

// UniqueID returns a new name for a transactional ID, a group or a user. It starts with
// the test's name.
func UniqueID(tb testing.TB) string {
	name := strings.Map(func(r rune) rune {
		if r >= 'a' && r <= 'z' || r >= 'A' && r <= 'Z' || r >= '0' && r <= '9' || r == '-' {
			return r
		}
		return '-'
	}, tb.Name())
	return name[:min(len(name), 80)] + "-" + hex.EncodeToString(randomBytes(5))
}

// Topic creates a topic for the test and returns its name.
func Topic(tb testing.TB, c *Cluster, partitions int) string {
	tb.Helper()
	ctx, cancel := context.WithTimeout(tb.Context(), 30*time.Second)
	defer cancel()
	name := UniqueID(tb)
	if err := c.CreateTopic(ctx, name, partitions); err != nil {
		tb.Fatal(err)
	}
	return name
}

package e2e_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ktxn/ktxn/e2e/torture"
	"github.com/ktxn/ktxn/internal/testkit"
	"github.com/ktxn/ktxn/internal/testkit/kafkatest"
)

// Nodes are frozen, cut off and killed under twelve sessions, for about 45 s each with
// transaction versions 2 and 0. For a longer run:
//
//	go run ./e2e/cmd/torture -duration 10m
func TestTorture(t *testing.T) {
	for name, spec := range map[string]kafkatest.Spec{"TV2": torture.Spec(kafkatest.Default), "TV0": torture.Spec(0)} {
		t.Run(name, func(t *testing.T) {
			kafkatest.Needs(t, kafkatest.DescribeTransactions)
			if name == "TV2" {
				kafkatest.Needs(t, kafkatest.TV2)
			}
			report, err := torture.Run(t.Context(), kafkatest.Own(t, spec), torture.Config{
				Duration: 30 * time.Second, Rest: 1500 * time.Millisecond, Seed: testkit.Seed(t), Log: t.Logf,
				Schedule: []torture.Fault{torture.ShortFreeze, torture.ShortCut, torture.ShortFreeze, torture.Kill, torture.LongCut},
			})
			t.Log(report)
			require.NoError(t, err)
			require.Positive(t, report.Committed)
			require.Positive(t, report.Aborted)
			require.Positive(t, report.Prepared)
			require.Positive(t, report.Registrations)
			require.Positive(t, report.Unknown, "some calls were cut short")
			require.Positive(t, report.Visible)
		})
	}
}

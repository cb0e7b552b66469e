package member_test

import (
	"context"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"

	"github.com/ktxn/ktxn/internal/loop/member"
)

func TestStopDuringTheStartHidesOnlyTransientErrors(t *testing.T) {
	require.True(t, member.StoppedAtStart(member.Canceled, context.Canceled))
	require.True(t, member.StoppedAtStart(member.Canceled, syscall.ECONNREFUSED))
	require.False(t, member.StoppedAtStart(member.Canceled, kerr.GroupAuthorizationFailed))
	require.False(t, member.StoppedAtStart(t.Context(), syscall.ECONNREFUSED))
}

package txnsession_test

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ktxn/ktxn/txnsession"
)

func TestLeftoverIsOneShortLine(t *testing.T) {
	for id, want := range map[string]string{
		"payer-0":                  "payer-0: Ongoing",
		"a\n\x1b[2J":               `"a\n\x1b[2J": Ongoing`,
		strings.Repeat("x", 1<<15): `"` + strings.Repeat("x", 256) + `"...: Ongoing`,
	} {
		leftover := txnsession.Leftover{PreparedTxn: txnsession.PreparedTxn{TransactionalID: id}, State: "Ongoing"}
		require.True(t, strings.HasPrefix(leftover.String(), want), leftover.String())
	}
}

func TestParseErrorClipsEachField(t *testing.T) {
	huge := strings.Repeat("x", 1<<20)
	for _, form := range []string{"*", "ktxn1:*:*:*:*:*:*:*", "ktxn1:1:1:2:0::*!,*,*,*:id"} {
		_, err := txnsession.ParsePreparedTxn(strings.ReplaceAll(form, "*", huge))
		require.Error(t, err)
		require.Less(t, len(err.Error()), 1000, form)
	}
}

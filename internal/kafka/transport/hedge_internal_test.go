package transport

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
)

func TestHedgedRequestFailsOnlyOnceNoneIsInFlight(t *testing.T) {
	errFirst, errSecond := errors.New("first broker"), errors.New("second broker")
	type response struct {
		after time.Duration
		err   error
	}
	for name, tt := range map[string]struct {
		responses  [2]response // by broker; the second is queried after hedgeDelay
		wantBroker int
		wantErr    error
		wantAfter  time.Duration
	}{
		"the slow broker responds after the other has failed": {
			responses:  [2]response{{after: 5 * time.Second}, {err: errSecond}},
			wantBroker: 0, wantAfter: 5 * time.Second,
		},
		"the other broker responds after the slow one has failed": {
			responses:  [2]response{{2 * time.Second, errFirst}, {after: 4 * time.Second}},
			wantBroker: 1, wantAfter: 5 * time.Second,
		},
		"both fail": {
			responses:  [2]response{{5 * time.Second, errFirst}, {err: errSecond}},
			wantBroker: 0, wantErr: errFirst, wantAfter: 5 * time.Second,
		},
		"the only request fails": {
			responses:  [2]response{{err: errFirst}},
			wantBroker: 0, wantErr: errFirst,
		},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				var c Client
				defer c.wg.Wait()
				begun := time.Now()
				broker, err := hedged(t.Context(), &c, len(tt.responses), func(_ context.Context, broker int) (int, error) {
					time.Sleep(tt.responses[broker].after) // the bubble's clock
					return broker, tt.responses[broker].err
				})
				require.ErrorIs(t, err, tt.wantErr)
				require.Equal(t, tt.wantBroker, broker)
				require.Equal(t, tt.wantAfter, time.Since(begun))
			})
		})
	}
}

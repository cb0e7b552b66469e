package netclient

import (
	"github.com/ktxn/ktxn/internal/door"
	"github.com/ktxn/ktxn/internal/kafka/transport"
)

type (
	backDoor = door.To[opener]
	opener   struct{}
)

// Linters do not see that other packages use a door.
var _ = new(Client).backDoor

// Open gives the rest of the module the client's transport. That is nil if c is nil or did not come from New.
func (opener) Open(c *Client) *transport.Client {
	if c == nil {
		return nil
	}
	return c.t
}

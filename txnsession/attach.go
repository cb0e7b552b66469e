package txnsession

import (
	"sync"

	"github.com/ktxn/ktxn/internal/link"
)

// attachments are what other packages of the module keep with a session.
type attachments struct {
	once   sync.Once
	writer any // shared by the session's producers
}

func init() {
	link.Attach = func(session any, make func() any) any {
		a := &session.(*Session).attached
		a.once.Do(func() { a.writer = make() })
		return a.writer
	}
}

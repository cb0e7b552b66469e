// TestConstructorsWithAChangedFranzGo adds this file to its copy of package kgo.

package kgo

import (
	"bytes"
	"net"
	"os"
)

var selectedChange = os.Getenv("KGO_CHANGE")

func changeName(fn func(*cfg)) func(*cfg) {
	if selectedChange == "names" {
		return func(c *cfg) { fn(c) }
	}
	return fn
}

type otherType struct{ value any }

func (cl *Client) OptValues(opt any) []any {
	values := cl.originalOptValues(opt)
	name := namefn(opt)
	switch selectedChange {
	case "hide " + name:
		return nil
	case "retype " + name:
		values[0] = otherType{values[0]}
	case "TLS outside the dialer":
		if name == "Dialer" && cl.cfg.dialTLS != nil {
			values[0] = new(net.Dialer).DialContext
		}
	}
	return values
}

func (o Offset) MarshalJSON() ([]byte, error) {
	text, err := o.originalJSON()
	if selectedChange == "offset JSON" {
		text = bytes.ReplaceAll(text, []byte("Relative"), []byte("Delta"))
	}
	return text, err
}

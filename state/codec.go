package state

import "encoding/json"

// Codec converts between values and the bytes of a record's value. It must be safe for concurrent use. Decode gets a
// copy of the bytes, which it may keep.
//
// A codec that calls a schema registry should mark the errors of an outage with txnloop.Retriable. Otherwise the outage
// can dead-letter records.
type Codec[V any] interface {
	Encode(V) ([]byte, error)
	Decode([]byte) (V, error)
}

func decode[V any](c Codec[V], e entry) (V, error) {
	value, err := c.Decode([]byte(e.Value()))
	if err != nil {
		return value, &DecodeError{[]byte(e.Key()), err}
	}
	return value, nil
}

// JSON returns a codec that uses encoding/json.
func JSON[V any]() Codec[V] { return jsonCodec[V]{} }

type jsonCodec[V any] struct{}

func (jsonCodec[V]) Encode(value V) ([]byte, error) { return json.Marshal(value) }

func (jsonCodec[V]) Decode(data []byte) (value V, _ error) {
	err := json.Unmarshal(data, &value)
	return value, err
}

// Bytes returns a codec that leaves the bytes as they are.
func Bytes() Codec[[]byte] { return bytesCodec{} }

type bytesCodec struct{}

func (bytesCodec) Encode(value []byte) ([]byte, error) { return value, nil }
func (bytesCodec) Decode(data []byte) ([]byte, error)  { return data, nil }

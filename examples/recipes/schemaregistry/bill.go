// Package schemaregistry reads and writes Avro with a Schema Registry. See docs/recipes/schema-registry.md.
package schemaregistry

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"sync"

	"github.com/twmb/avro"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/sr"

	"github.com/ktxn/ktxn/netclient"
	"github.com/ktxn/ktxn/txnloop"
)

var (
	orderSchema = avro.MustParse(`{"type":"record", "name":"Order", "fields":[
		{"name":"count", "type":"int"}, {"name":"price", "type":"int"}]}`)
	billSchema    = avro.MustParse(`{"type":"record", "name":"Bill", "fields":[{"name":"cents", "type":"long"}]}`)
	errBadPayload = errors.New("bad payload")
)

type order struct {
	Count int64 `avro:"count"`
	Price int64 `avro:"price"`
}

type bill struct {
	Cents int64 `avro:"cents"`
}

// Run writes a bill for each order.
func Run(ctx context.Context, nc *netclient.Client, registry *sr.Client) error {
	registered, err := registry.CreateSchema(ctx, "bills-value", sr.Schema{Schema: billSchema.String()})
	if err != nil {
		return err
	}
	b := &biller{registry: registry}
	b.serde.Register(registered.ID, bill{}, sr.EncodeFn(func(v any) ([]byte, error) { return billSchema.Encode(v) }))
	loop, err := txnloop.New(nc, txnloop.ConsumerGroup("billing", []string{"orders"}),
		txnloop.Each(b.handle), txnloop.DeadLetters("bad-orders"), txnloop.ProbeAhead())
	if err != nil {
		return err
	}
	return loop.Run(ctx)
}

type biller struct {
	registry *sr.Client
	serde    sr.Serde
	schemas  sync.Map // schema ID to *avro.Schema
}

func (b *biller) handle(ctx context.Context, tx *txnloop.Tx, r *kgo.Record) error {
	var o order
	if err := b.decode(ctx, r.Value, &o); errors.Is(err, errBadPayload) {
		tx.Reject(r, err)
		return nil
	} else if err != nil {
		return err
	}
	value, err := b.serde.Encode(bill{Cents: o.Count * o.Price})
	if err != nil {
		return err
	}
	tx.Produce(ctx, &kgo.Record{Topic: "bills", Key: r.Key, Value: value}, nil)
	return nil
}

func (b *biller) decode(ctx context.Context, value []byte, o *order) error {
	id, payload, err := b.serde.DecodeID(value)
	if err != nil {
		return errors.Join(errBadPayload, err)
	}
	schema, err := b.schema(ctx, id)
	if err != nil {
		return fmt.Errorf("schema %d: %w", id, err)
	}
	if _, err := schema.Decode(payload, o); err != nil {
		return errors.Join(errBadPayload, err)
	}
	return nil
}

func (b *biller) schema(ctx context.Context, id int) (*avro.Schema, error) {
	if cached, ok := b.schemas.Load(id); ok {
		return cached.(*avro.Schema), nil
	}
	fetched, err := b.registry.SchemaByID(ctx, id)
	if resp := new(sr.ResponseError); errors.As(err, &resp) && resp.StatusCode == http.StatusNotFound {
		return nil, err // a bad record, or the wrong registry
	} else if err != nil {
		return nil, txnloop.Retriable(err)
	}
	schema, err := avro.Parse(fetched.Schema)
	if err == nil {
		schema, err = avro.Resolve(schema, orderSchema)
	}
	if err != nil {
		return nil, errors.Join(errBadPayload, err)
	}
	b.schemas.Store(id, schema)
	return schema, nil
}

// Package schema is the input of ent's generator.
package schema

import (
	"entgo.io/ent"
	"entgo.io/ent/schema/field"
)

// Bill is a row of the table bills.
type Bill struct{ ent.Schema }

// Fields returns the columns other than the ID.
func (Bill) Fields() []ent.Field { return []ent.Field{field.String("customer")} }

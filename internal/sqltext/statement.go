package sqltext

import "slices"

// Statement is a template for [Table.Expand], or a part of one, with its parameters.
type Statement struct {
	Template string
	Args     []any
}

// Of returns a Statement.
func Of(template string, args ...any) Statement { return Statement{template, args} }

// Add returns s followed by a template and its parameters.
func (s Statement) Add(template string, args ...any) Statement {
	return Statement{s.Template + template, slices.Concat(s.Args, args)}
}

// Join returns s followed by next.
func (s Statement) Join(next Statement) Statement { return s.Add(next.Template, next.Args...) }

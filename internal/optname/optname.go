// Package optname finds the names of options, for errors that refuse one.
package optname

import (
	"fmt"
	"go/token"
	"path"
	"reflect"
	"regexp"
	"runtime"
	"strings"
)

// Of returns the name of the function that made an option, such as "kgo.ProducerLinger". An
// option is a struct with one function literal, and Go names that after the function it stands
// in. Other options say their name by an OptionName method, or have that of their type.
func Of(o any) string {
	if named, ok := o.(interface{ OptionName() string }); ok {
		return named.OptionName()
	}
	v := reflect.ValueOf(o)
	if v.Kind() == reflect.Struct && v.NumField() == 1 {
		if fn := v.Field(0); fn.Kind() == reflect.Func && !fn.IsNil() {
			if name := enclosingFunc(runtime.FuncForPC(fn.Pointer())); name != "" {
				return path.Base(v.Type().PkgPath()) + "." + name
			}
		}
	}
	return fmt.Sprintf("%T", o)
}

// literal matches what Go appends to the name of the enclosing function.
var literal = regexp.MustCompile(`(\.func\d+|\.\d+|-\w+)+$`)

// enclosingFunc returns the name of the exported function that a function literal
// stands in, "" if there is none. If that was inlined into another one, the name
// of the other one comes first.
func enclosingFunc(fn *runtime.Func) string {
	if fn == nil {
		return ""
	}
	name := literal.ReplaceAllString(fn.Name(), "")
	name = name[strings.LastIndexByte(name, '.')+1:]
	if !token.IsExported(name) {
		return ""
	}
	return name
}

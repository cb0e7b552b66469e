package transport

import (
	"fmt"
	"go/token"
	"path"
	"reflect"
	"regexp"
	"runtime"
	"strings"
)

// OptionName returns the name of the function that created an option, such as "kgo.ProducerLinger".
// An option is usually a struct holding one function literal, which Go names after its
// enclosing function. For other options, it uses their OptionName method if there is one, and
// otherwise the type name.
func OptionName(o any) string {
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

// literalSuffix matches the suffix that Go appends to the enclosing function's name.
var literalSuffix = regexp.MustCompile(`(\.func\d+|\.\d+|-\w+)+$`)

// enclosingFunc returns the name of the exported function that encloses a function literal,
// or "" if there is none. If that function was inlined, its runtime name is prefixed with
// its caller's.
func enclosingFunc(fn *runtime.Func) string {
	if fn == nil {
		return ""
	}
	name := literalSuffix.ReplaceAllString(fn.Name(), "")
	name = name[strings.LastIndexByte(name, '.')+1:]
	if !token.IsExported(name) {
		return ""
	}
	return name
}

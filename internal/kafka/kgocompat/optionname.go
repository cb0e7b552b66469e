package kgocompat

import (
	"context"
	"fmt"
	"go/token"
	"path"
	"reflect"
	"regexp"
	"runtime"
	"slices"
	"strings"
	"sync"

	"github.com/twmb/franz-go/pkg/kgo"
)

// OptionName returns the name of the function that created an option, such as "kgo.ProducerLinger". For an option
// of another shape, it uses the OptionName method if there is one, and otherwise the type name.
//
// The result is only for messages. To decide something, read the option's value, or else use [Identify] or [MayContain].
func OptionName(o any) string {
	if named, ok := o.(interface{ OptionName() string }); ok {
		return named.OptionName()
	}
	if name := creatorOf(o); name != "" {
		return name
	}
	return fmt.Sprintf("%T", o)
}

// Identify is like OptionName, but fails if o may be one of the options in samples under another name.
func Identify(o any) (string, error) {
	name := OptionName(o)
	if wrongNames()[name] {
		return "", unsupportedf("cannot tell which of kgo's options a %s is", name)
	}
	return name, nil
}

// MayContain reports whether opts has a named option, or an unrecognized one, which may be or wrap a named option.
// It lets the caller skip an expensive check of the option's value. Each name must be one of those in samples.
func MayContain[O kgo.Opt](opts []O, names ...string) bool {
	return slices.ContainsFunc(opts, func(o O) bool {
		creator := creatorOf(o)
		return slices.Contains(names, creator) || creator == "" || wrongNames()[creator]
	})
}

// Split separates the options with a name from the others. It fails as [Identify] does.
func Split(opts []kgo.Opt, name string) (named, others []kgo.Opt, _ error) {
	for _, o := range opts {
		found, err := Identify(o)
		if err != nil {
			return nil, nil, err
		}
		if found == name {
			named = append(named, o)
		} else {
			others = append(others, o)
		}
	}
	return named, others, nil
}

// wrongNames returns the names that OptionName gives to the samples that it does not recognize.
var wrongNames = sync.OnceValue(func() map[string]bool {
	wrong := make(map[string]bool)
	for want, o := range samples() {
		if got := OptionName(o); got != want {
			wrong[got] = true
		}
	}
	return wrong
})

// samples returns an instance of each option that the library must recognize by its name.
func samples() map[string]kgo.Opt {
	return map[string]kgo.Opt{
		"kgo.AutoCommitCallback":     kgo.AutoCommitCallback(nil),
		"kgo.AutoCommitInterval":     kgo.AutoCommitInterval(0),
		"kgo.AutoCommitMarks":        kgo.AutoCommitMarks(),
		"kgo.BlockRebalanceOnPoll":   kgo.BlockRebalanceOnPoll(),
		"kgo.ConsumeExcludeTopics":   kgo.ConsumeExcludeTopics(),
		"kgo.ConsumePartitions":      kgo.ConsumePartitions(nil),
		"kgo.ConsumeRegex":           kgo.ConsumeRegex(),
		"kgo.ConsumeResetOffset":     kgo.ConsumeResetOffset(kgo.NewOffset()),
		"kgo.ConsumeStartOffset":     kgo.ConsumeStartOffset(kgo.NewOffset()),
		"kgo.ConsumeTopics":          kgo.ConsumeTopics(),
		"kgo.ConsumerGroup":          kgo.ConsumerGroup(""),
		"kgo.Dialer":                 kgo.Dialer(nil),
		"kgo.DisableAutoCommit":      kgo.DisableAutoCommit(),
		"kgo.DisableIdempotentWrite": kgo.DisableIdempotentWrite(),
		"kgo.FetchIsolationLevel":    kgo.FetchIsolationLevel(kgo.ReadCommitted()),
		"kgo.GreedyAutoCommit":       kgo.GreedyAutoCommit(),
		"kgo.KeepControlRecords":     kgo.KeepControlRecords(),
		"kgo.ManualFlushing":         kgo.ManualFlushing(),
		"kgo.MaxVersions":            kgo.MaxVersions(nil),
		"kgo.RebalanceTimeout":       kgo.RebalanceTimeout(0),
		"kgo.SeedBrokers":            kgo.SeedBrokers(),
		"kgo.ShareGroup":             kgo.ShareGroup(""),
		"kgo.TransactionTimeout":     kgo.TransactionTimeout(0),
		"kgo.TransactionalID":        kgo.TransactionalID(""),
		"kgo.WithContext":            kgo.WithContext(context.Background()),
		"kgo.WithDecompressor":       kgo.WithDecompressor(nil),
		"kgo.WithHooks":              kgo.WithHooks(),
		"kgo.WithLogger":             kgo.WithLogger(nil),

		"kgo.DefaultProduceTopic":       kgo.DefaultProduceTopic(""),
		"kgo.DefaultProduceTopicAlways": kgo.DefaultProduceTopicAlways(),
		"kgo.RecordPartitioner":         kgo.RecordPartitioner(nil),
	}
}

var kgoPath = reflect.TypeFor[kgo.Opt]().PkgPath()

// creatorOf returns the name of the function that created an option, or "" if that is unknown. An option of kgo or
// shareconsumer is a struct that holds a function literal, which Go names after its enclosing function.
func creatorOf(o any) string {
	v := reflect.ValueOf(o)
	if v.Kind() != reflect.Struct {
		return ""
	}
	pkg := v.Type().PkgPath()
	mayBeWrapper := pkg != kgoPath && v.NumField() > 1 // its function would not name the option that it embeds
	if mayBeWrapper {
		return ""
	}
	for _, field := range v.Fields() {
		if name := funcName(field); name != "" {
			return path.Base(pkg) + "." + name
		}
	}
	return ""
}

// literalSuffix matches the suffix that Go appends to the enclosing function's name.
var literalSuffix = regexp.MustCompile(`(\.func\d+|\.\d+|-\w+)+$`)

// funcName returns the name of the exported function that is or encloses fn, or "" if there is none. If that function
// was inlined, its runtime name is prefixed with its caller's.
func funcName(fn reflect.Value) string {
	if fn.Kind() != reflect.Func || fn.IsNil() {
		return ""
	}
	name := literalSuffix.ReplaceAllString(runtime.FuncForPC(fn.Pointer()).Name(), "")
	name = name[strings.LastIndexByte(name, '.')+1:]
	if !token.IsExported(name) {
		return ""
	}
	return name
}

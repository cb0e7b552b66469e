package kgocompat

import (
	"reflect"

	"github.com/twmb/franz-go/pkg/kgo"
)

// HasHookMethods reports whether h implements a hook interface of one of the packages above netclient.
//
// Those packages import netclient, which checks the hooks, so no type assertion there can
// name the interfaces. Their signatures are compared as text instead. The result only decides whether to log a
// warning, and TestEveryHookInterfaceIsRecognized fails if an interface is missing or has changed.
//
// Do not turn the cases into a table. If MethodByName gets anything but a constant, the linker keeps
// the unused exported methods of the user's whole program.
func HasHookMethods(h kgo.Hook) bool {
	is := func(method reflect.Value, signature string) bool {
		return method.IsValid() && method.Type().String() == signature
	}
	switch v := reflect.ValueOf(h); {
	case is(v.MethodByName("OnCommit"), "func(string, time.Duration, error)"),
		is(v.MethodByName("OnHeartbeatMiss"), "func(string, int, time.Duration, error)"),
		is(v.MethodByName("OnPoolOpen"), "func(*txnsession.Pool)") &&
			is(v.MethodByName("OnPoolClose"), "func(*txnsession.Pool)"),
		is(v.MethodByName("OnSessionChange"), "func(*txnsession.Session, txnsession.StateChange)"),
		is(v.MethodByName("OnStateChange"), "func(txnsession.StateChange)"),
		is(v.MethodByName("OnTxnEnd"), "func(string, txnsession.Verdict, time.Duration, error)"),
		is(v.MethodByName("OnTxnRecord"), "func(*txnsession.Session, txnsession.TxnRecord)"),
		is(v.MethodByName("OnPublisherCall"), "func(publisher.Call)"),
		is(v.MethodByName("OnPublisherOpen"), "func(*publisher.Publisher)") &&
			is(v.MethodByName("OnPublisherClose"), "func(*publisher.Publisher)"),
		is(v.MethodByName("OnLocksLost"), "func(shareconsumer.LostLocks)"),
		is(v.MethodByName("OnLoopCommit"), "func(txnloop.Commit)"),
		is(v.MethodByName("OnLoopFailure"), "func(txnloop.Failure)"),
		is(v.MethodByName("OnLoopStart"), "func(*txnloop.Loop)") &&
			is(v.MethodByName("OnLoopStop"), "func(*txnloop.Loop, error)"),
		is(v.MethodByName("OnSinkCommit"), "func(sharesink.Commit)"),
		is(v.MethodByName("OnSinkFailure"), "func(sharesink.Failure)"),
		is(v.MethodByName("OnSinkStart"), "func(string, string)") &&
			is(v.MethodByName("OnSinkStop"), "func(string, string, error)"),
		is(v.MethodByName("OnRelayCommit"), "func(outbox.Commit)"),
		is(v.MethodByName("OnRelayFailure"), "func(outbox.Failure)"),
		is(v.MethodByName("OnRelayStart"), "func(*outbox.Relay)") &&
			is(v.MethodByName("OnRelayStop"), "func(*outbox.Relay, error)"),
		is(v.MethodByName("OnViewStart"), "func(state.AnyView)") &&
			is(v.MethodByName("OnViewStop"), "func(state.AnyView, error)"),
		is(v.MethodByName("InjectTrace"), "func(context.Context, *kgo.Record)") &&
			is(v.MethodByName("ExtractTrace"), "func(context.Context, *kgo.Record) context.Context"):
		return true
	}
	return false
}

package relay

import (
	"encoding/json"
	"reflect"
	"testing"
	"time"

	"walrelay/internal/engine/monitor"
)

// fill sets every exported field reachable from v to a non-zero value.
func fill(v reflect.Value) {
	switch {
	case v.Type() == reflect.TypeFor[time.Time]():
		v.Set(reflect.ValueOf(time.Now()))
	case v.Kind() == reflect.Struct:
		for i := range v.NumField() {
			fill(v.Field(i))
		}
	case v.Kind() == reflect.Pointer:
		v.Set(reflect.New(v.Type().Elem()))
		fill(v.Elem())
	case v.Kind() == reflect.Slice:
		v.Set(reflect.MakeSlice(v.Type(), 1, 1))
		fill(v.Index(0))
	case v.Kind() == reflect.Bool:
		v.SetBool(true)
	default: // numbers and strings
		v.Set(reflect.ValueOf('x').Convert(v.Type()))
	}
}

func TestPublicStatusCopiesEveryField(t *testing.T) {
	var full monitor.Status
	fill(reflect.ValueOf(&full).Elem())
	for _, s := range []monitor.Status{{}, full} {
		want, _ := json.Marshal(s)
		if got, err := json.Marshal(publicStatus(s)); err != nil || string(got) != string(want) {
			t.Errorf("got %s, %v\nwant %s", got, err, want)
		}
	}
}

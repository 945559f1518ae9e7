package leader

import (
	"errors"
	"testing"
	"time"

	"walrelay/internal/store/shard"
)

func TestLease(t *testing.T) {
	ago := func(d time.Duration) time.Time { return time.Now().Add(-d) }
	for name, c := range map[string]struct {
		steps func(*Lease)
		want  error
	}{
		"never renewed":        {func(*Lease) {}, ErrExpired},
		"renewed":              {func(l *Lease) { l.Renew(ago(0), time.Hour) }, nil},
		"expired":              {func(l *Lease) { l.Renew(ago(time.Hour), time.Minute) }, ErrExpired},
		"renewed after expiry": {func(l *Lease) { l.Renew(ago(2*time.Hour), time.Hour); l.Renew(ago(0), time.Hour) }, nil},
		"revoked":              {func(l *Lease) { l.Renew(ago(0), time.Hour); l.Revoke() }, ErrExpired},
		"older renewal":        {func(l *Lease) { l.Renew(ago(0), time.Hour); l.Renew(ago(2*time.Hour), time.Hour) }, nil},
		"shorter renewal":      {func(l *Lease) { l.Renew(ago(time.Hour), 2*time.Hour); l.Renew(ago(time.Minute), time.Second) }, nil},
	} {
		var l Lease
		c.steps(&l)
		if err := l.Check(); !errors.Is(err, c.want) || l.Valid() != (c.want == nil) {
			t.Errorf("%s: Check() = %v and Valid() = %v, want the error %v", name, err, l.Valid(), c.want)
		}
	}
}

// Relays of different releases exclude and signal each other only if these keys never change.
func TestKeysAreStable(t *testing.T) {
	const table = 0xfedcba98
	whole, second := New(nil, table, shard.ID{}), New(nil, table, shard.ID{Index: 2, Count: 4})
	for name, c := range map[string]struct{ got, want int64 }{
		"table":               {whole.key, 0x7772_fedcba98_0000},
		"table's shared key":  {whole.shared, 0},
		"shard":               {second.key, 0x7772_fedcba98_0402},
		"shard's shared key":  {second.shared, 0x7772_fedcba98_0000},
		"reshard":             {NewReshard(nil, table).key, 0x7772_fedcba98_ffff},
		"request of a shard":  {second.Request().key, 0x7779_fedcba98_0402},
		"offer for the table": {whole.Offer().key, 0x777a_fedcba98_0000},
	} {
		if c.got != c.want {
			t.Errorf("%s: %#x, want %#x", name, c.got, c.want)
		}
	}
}

func TestUnitsAreDistinctAndFitBelowTheNamespace(t *testing.T) {
	seen := make(map[Unit]bool)
	for _, u := range []Unit{
		NewUnit("a.outbox", 0, 1), NewUnit("b.outbox", 0, 1), NewUnit("a.outbox", 1, 2), NewUnit("a.outbox", 2, 2), NewUnit("a.outbox", 1, 4),
	} {
		if seen[u] || u>>idBits != 0 {
			t.Errorf("unit %#x is repeated or has more than %d bits", u, idBits)
		}
		seen[u] = true
	}
}

package leader

import (
	"errors"
	"testing"
	"time"

	"walrelay/postgres/shard"
)

func TestLease(t *testing.T) {
	ago := func(d time.Duration) time.Time { return time.Now().Add(-d) }
	for name, c := range map[string]struct {
		steps func(*Lease)
		want  error
	}{
		"never renewed":        {func(*Lease) {}, ErrExpired},
		"renewed":              {func(l *Lease) { l.Renew(ago(0), 0, time.Hour) }, nil},
		"expired":              {func(l *Lease) { l.Renew(ago(time.Hour), 0, time.Minute) }, ErrExpired},
		"renewed after expiry": {func(l *Lease) { l.Renew(ago(2*time.Hour), 0, time.Hour); l.Renew(ago(0), 0, time.Hour) }, nil},
		"revoked":              {func(l *Lease) { l.Renew(ago(0), 0, time.Hour); l.Revoke() }, ErrExpired},
		"older renewal":        {func(l *Lease) { l.Renew(ago(0), 0, time.Hour); l.Renew(ago(2*time.Hour), 0, time.Hour) }, nil},
		"shorter renewal":      {func(l *Lease) { l.Renew(ago(time.Hour), 0, 2*time.Hour); l.Renew(ago(time.Minute), 0, time.Second) }, nil},
	} {
		var l Lease
		c.steps(&l)
		if err := l.Check(); !errors.Is(err, c.want) || l.Valid() != (c.want == nil) {
			t.Errorf("%s: Check() = %v and Valid() = %v, want the error %v", name, err, l.Valid(), c.want)
		}
	}
}

func TestLeaseEndsBeforeTheServersTimeout(t *testing.T) {
	for name, c := range map[string]struct{ interval, timeout, want time.Duration }{
		"polling":                   {PingInterval, IdleTimeout, 10 * time.Second},
		"streaming":                 {time.Second, 15 * time.Second, 10 * time.Second},
		"longest status interval":   {10 * time.Second, 15 * time.Second, 12500 * time.Millisecond},
		"raised wal_sender_timeout": {10 * time.Second, time.Minute, 55 * time.Second},
	} {
		var l Lease
		now := time.Now()
		l.Renew(now, c.interval, c.timeout)
		if got := l.current.Load().remaining(now); got != c.want {
			t.Errorf("%s: the lease lasts %v, want %v", name, got, c.want)
		}
	}
}

// Relays of different releases exclude and signal each other only if these keys never change.
func TestKeysAreStable(t *testing.T) {
	const table = 0xfedcba98
	whole := New(nil, table, shard.ID{})
	second := New(nil, table, shard.ID{Index: 2, Count: 4})
	for name, c := range map[string]struct{ got, want int64 }{
		"table":               {whole.key, 0x7772_fedcba98_0000},
		"table's shared key":  {whole.shared, 0},
		"shard":               {second.key, 0x7772_fedcba98_0402},
		"shard's shared key":  {second.shared, 0x7772_fedcba98_0000},
		"reshard":             {NewReshard(nil, table).key, 0x7772_fedcba98_ffff},
		"request of a shard":  {second.signal(requestNamespace).key, 0x7779_fedcba98_0402},
		"offer for the table": {whole.signal(offerNamespace).key, 0x777a_fedcba98_0000},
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

package auth

import (
	"maps"
	"slices"
	"sync"
	"time"

	"golang.org/x/sync/singleflight"
)

// wrongKeyPause is the time between logins with a key that the KDC has rejected. It exceeds a minute,
// after which FreeIPA by default forgets a failure; the KDC compares whole seconds.
const wrongKeyPause = 65 * time.Second

// kerberosLogins is shared by the whole process. The KDC counts failures by principal, and each
// pipeline, pool worker and restart of a pipeline has its own producer.
var kerberosLogins loginHistory

// loginHistory remembers rejected keytabs and unavailable KDCs. It holds no tickets.
type loginHistory struct {
	first singleflight.Group // by keytab

	mu struct {
		sync.Mutex
		rejected    map[string]rejection // by keytab
		unavailable map[string]bool      // by the KDC's address
	}
}

type rejection struct {
	err   error
	until time.Time
}

// guard runs login unless that could lock the principal. keytab identifies the credentials.
//
// Connections are often opened together, and a few failures suffice for a lockout. Callers therefore
// wait for a login in progress. They share its failure, and after its success log in concurrently.
func (h *loginHistory) guard(keytab string, login func() error) error {
	ran := false
	_, err, _ := h.first.Do(keytab, func() (any, error) {
		ran = true
		return nil, h.attempt(keytab, login)
	})
	if err != nil {
		return err
	}
	if ran {
		return nil
	}
	return h.attempt(keytab, login)
}

// attempt runs login, or repeats its error if the keytab was rejected within wrongKeyPause.
func (h *loginHistory) attempt(keytab string, login func() error) error {
	if err := h.recentRejection(keytab); err != nil {
		return err
	}

	err := login()
	if isWrongKey(err) {
		h.mu.Lock()
		defer h.mu.Unlock()
		if h.mu.rejected == nil {
			h.mu.rejected = make(map[string]rejection)
		}
		h.mu.rejected[keytab] = rejection{err: err, until: time.Now().Add(wrongKeyPause)}
	}

	return err
}

func (h *loginHistory) recentRejection(keytab string) error {
	h.mu.Lock()
	defer h.mu.Unlock()

	maps.DeleteFunc(h.mu.rejected, func(_ string, r rejection) bool { return !time.Now().Before(r.until) })
	return h.mu.rejected[keytab].err
}

// order keeps the configured order of KDCs, but puts those last that failed at their latest use, as Java does.
func (h *loginHistory) order(kdcs []string) []string {
	h.mu.Lock()
	defer h.mu.Unlock()

	var first, last []string
	for _, kdc := range kdcs {
		if h.mu.unavailable[kdc] {
			last = append(last, kdc)
		} else {
			first = append(first, kdc)
		}
	}
	return slices.Concat(first, last)
}

func (h *loginHistory) setUnavailable(kdc string, unavailable bool) {
	h.mu.Lock()
	defer h.mu.Unlock()

	if h.mu.unavailable == nil {
		h.mu.unavailable = make(map[string]bool)
	}
	h.mu.unavailable[kdc] = unavailable
}

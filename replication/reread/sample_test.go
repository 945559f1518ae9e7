package reread

import "testing"

func TestOneSampleForEachRequest(t *testing.T) {
	d := newDrafts()
	sampler, check := NewSampler(d.Table, d.memory)
	sampled := func(r *Row) bool {
		sampler.Offer(r)
		return check.samples.sampled.Swap(nil) != nil
	}

	compared := streamed([]byte("1"))
	compare(t, d, compared, []byte("1"))
	if sampled(compared) {
		t.Error("a row that was just compared is sampled")
	}
	if !sampled(streamed(nil)) || sampled(streamed(nil)) {
		t.Error("the session does not begin with exactly one sample")
	}
	if check.Request(); !sampled(streamed(nil)) {
		t.Error("a request is ignored")
	}
}

func TestDifferingSampleCausesComparisons(t *testing.T) {
	d := newDrafts()
	sampler, check := NewSampler(d.Table, d.memory)
	payload := []byte("1")
	compare(t, d, streamed(payload), payload)

	check.samples.differing.Store(new(sample))
	if sampler.Learn(); !compare(t, d, streamed(payload), payload) {
		t.Error("the type is still trusted")
	}
}

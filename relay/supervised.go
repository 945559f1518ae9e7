package relay

// Supervised is unsupported: it adds what the walrelay command needs to distribute work among relays.
type Supervised struct{ *Relay }

// ReachesKafka reports whether Kafka responded when the relay last contacted it. It is also
// false for a leader that has lost some of the brokers, and for an unassigned relay that has not
// reached all of them yet.
func (s Supervised) ReachesKafka() bool { return s.yielder.reachesKafka() }

// Verification reports whether the relay has checked its table and privileges, by publishing or as a
// standby, and returns the problem that it found.
func (s Supervised) Verification() (done bool, problem error) {
	if why := s.gates.settings.Waiting(); why != nil {
		return true, why
	}
	if err := s.fitness.err(); err != errUnverified {
		return true, err
	}
	return false, nil
}

// CanPublish reports whether the relay should be given work, or keep it: it reaches Kafka, it can
// connect to PostgreSQL, it does not wait for its settings, and as a standby it has verified its table and privileges.
func (s Supervised) CanPublish() bool { return s.ReachesKafka() && s.fitness.canPublish() }

package state

// ChangesTopics reports whether this outbox is known to use other topics, or another format, than the given settings.
func (t Table) ChangesTopics(last Settings) bool {
	return last.Current.Variables != nil && !t.outbox.Choices.SameTopics(last.Current)
}

// Latest combines the records of two shards.
func (c Changes) Latest(other Changes) Changes {
	if other.Topics.After(c.Topics) {
		return other
	}
	return c
}

package sink

import (
	"fmt"
	"regexp"
	"slices"
	"strconv"
	"strings"
)

// TopicConfig is the configuration of topics that the relay creates.
type TopicConfig []TopicSetting

// TopicSetting is one Kafka topic configuration entry.
type TopicSetting struct{ Name, Value string }

var topicSettingName = regexp.MustCompile(`^[a-z][a-z0-9._-]*$`)

// UnmarshalText parses name=value,name=value. An item without = continues the previous value, as in
// cleanup.policy=compact,delete.
func (c *TopicConfig) UnmarshalText(text []byte) error {
	var all TopicConfig
	for item := range strings.SplitSeq(string(text), ",") {
		name, value, found := strings.Cut(strings.TrimSpace(item), "=")
		if !found && len(all) > 0 && name != "" {
			all[len(all)-1].Value += "," + name
			continue
		}

		name = strings.TrimSpace(name)
		value = strings.TrimSpace(value)
		if !found || value == "" || !topicSettingName.MatchString(name) {
			return fmt.Errorf("%q is not a topic setting: write name=value, for instance retention.ms=604800000", strings.TrimSpace(item))
		}
		if slices.ContainsFunc(all, func(s TopicSetting) bool { return s.Name == name }) {
			return fmt.Errorf("%s is set twice", name)
		}

		all = append(all, TopicSetting{name, value})
	}

	*c = all
	return nil
}

// String returns the form that UnmarshalText parses.
func (c TopicConfig) String() string {
	items := make([]string, len(c))
	for i, s := range c {
		items[i] = s.Name + "=" + s.Value
	}
	return strings.Join(items, ",")
}

// integerMinimums has the lowest valid value of common integer settings. The broker validates all
// other settings.
var integerMinimums = map[string]int64{
	"retention.ms": -1, "retention.bytes": -1, "segment.bytes": 14, "segment.ms": 1, "max.message.bytes": 1, "min.insync.replicas": 1,
	"delete.retention.ms": 0, "min.compaction.lag.ms": 0, "max.compaction.lag.ms": 1, "local.retention.ms": -2, "local.retention.bytes": -2,
}

// validate reports settings that a broker would reject or that would block all writes.
func (c TopicConfig) validate(replicas int16) []error {
	var errs []error
	bad := func(format string, args ...any) {
		errs = append(errs, fmt.Errorf("KAFKA_TOPIC_CONFIG: "+format, args...))
	}
	for _, s := range c {
		minimum, numeric := integerMinimums[s.Name]
		n, err := strconv.ParseInt(s.Value, 10, 64)
		switch {
		case numeric && err != nil:
			bad("%s: %q is not a whole number", s.Name, s.Value)
		case numeric && n < minimum:
			bad("%s: %d is out of range: at least %d", s.Name, n, minimum)
		case s.Name == "min.insync.replicas" && replicas > 0 && n > int64(replicas):
			bad("min.insync.replicas=%d cannot be met by KAFKA_TOPIC_REPLICATION_FACTOR=%d: no record would ever be acknowledged", n, replicas)
		case s.Name == "cleanup.policy":
			for policy := range strings.SplitSeq(s.Value, ",") {
				if policy != "delete" && policy != "compact" {
					bad("cleanup.policy: %q is unknown: use delete, compact or compact,delete", policy)
				}
			}
		}
	}
	return errs
}

package doctor

import (
	"strings"
	"testing"

	"walrelay/checkpoint"
	"walrelay/relay"
)

func TestFindingsSayWhatHappensToRejectedRows(t *testing.T) {
	for _, c := range []struct {
		relay relay.Config
		want  string
	}{
		{relay.Config{}, "rows would be dead-lettered"},
		{relay.Config{OnPoison: relay.Halt}, "rows would halt the relay"},
		{relay.Config{AfterPublish: checkpoint.Keep}, "rows would halt the relay"},
	} {
		var texts []string
		kafka := &cluster{checker: &checker{found: func(f Finding) { texts = append(texts, f.Text) }}}
		kafka.cfg.Relay = c.relay
		kafka.cfg.Kafka.MaxMessageBytes = 2000

		orders := topic{name: "orders", configs: map[string]string{"max.message.bytes": "1000"}}
		kafka.sizeOK(orders)
		kafka.create(t.Context(), []topic{orders}, false)
		if len(texts) != 2 || !strings.HasSuffix(texts[0], c.want) || !strings.HasSuffix(texts[1], c.want) {
			t.Errorf("got %q, want two findings that end in %q", texts, c.want)
		}
	}
}

package relay

import (
	"strings"
	"testing"
)

func TestNewRefusesATemplateAroundTheTopicColumn(t *testing.T) {
	o := DefaultOptions()
	o.Router.Topic = "staging.{topic}"
	if _, err := New(o); err == nil || !strings.Contains(err.Error(), "set OUTBOX_COLUMN_TOPIC=-") {
		t.Errorf("error %v", err)
	}
}

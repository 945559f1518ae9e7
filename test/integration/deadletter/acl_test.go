package deadletter

import (
	"sync/atomic"
	"testing"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
	"github.com/twmb/franz-go/pkg/sasl/plain"

	"walrelay/relay"
	"walrelay/test/integration/fixture"
)

// Dead letters are retried once the Write ACL is granted, and not before.
func TestWriteACLGrantedLate(t *testing.T) {
	t.Parallel()
	kafka, err := kfake.NewCluster(kfake.NumBrokers(1), kfake.SeedTopics(1, "orders", "other"), kfake.EnableSASL(), kfake.EnableACLs(),
		kfake.Superuser("PLAIN", "admin", "secret"), kfake.User("PLAIN", "relay", "secret"))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(kafka.Close)

	as := func(user string) kgo.Opt { return kgo.SASL(plain.Auth{User: user, Pass: "secret"}.AsMechanism()) }
	client, err := kgo.NewClient(kgo.SeedBrokers(kafka.ListenAddrs()...), as("admin"))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(client.Close)

	admin := kadm.NewClient(client)
	grant := func(topic string, operation kadm.ACLOperation) {
		acl := kadm.NewACLs().Allow("User:relay").AllowHosts().Topics(topic).ResourcePatternType(kadm.ACLPatternLiteral).Operations(operation)
		if _, err := admin.CreateACLs(t.Context(), acl); err != nil {
			t.Fatal(err)
		}
	}

	grant("other", kadm.OpWrite) // permits an idempotent producer
	grant("orders", kadm.OpDescribe)
	var checks atomic.Int64
	kafka.ControlKey(int16(kmsg.Metadata), func(req kmsg.Request) (kmsg.Response, error, bool) {
		if kafka.KeepControl(); req.(*kmsg.MetadataRequest).IncludeTopicAuthorizedOperations {
			checks.Add(1)
		}
		return nil, nil, false
	})

	f := fixture.New(t, fixture.Set("KAFKA_BROKERS", kafka.ListenAddrs()[0]), fixture.Set("ROUTER_TOPIC", "orders"),
		fixture.Set("KAFKA_UNKNOWN_TOPIC_WAIT", "0s"))
	asRelay := func(o *relay.Options) { o.KafkaOpts = append(o.KafkaOpts, as("relay")) }
	r := f.Relay(t, asRelay).Ready(t)
	commit(t, f.Writer(t), event("a"), event("a"))
	awaitDeadLetters(t, f, "a poison", "a behind")
	r.Stop(t)

	r = f.Relay(t, asRelay).Ready(t) // it has not seen the denial
	fixture.Await(t, "the relay has checked the ACL twice", func() bool { return checks.Load() >= 2 })
	if n := r.Reconnects(t); n != 0 {
		t.Errorf("%d sessions were restarted while the ACL was missing", n)
	}

	grant("orders", kadm.OpWrite)
	awaitDeadLetters(t, f)
	ends, err := admin.ListEndOffsets(t.Context(), "orders")
	if end, _ := ends.Lookup("orders", 0); err != nil || end.Offset != 2 {
		t.Errorf("the topic has %d records, want 2 (%v)", end.Offset, err)
	}
}

package operations

import (
	"slices"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
	"github.com/twmb/franz-go/pkg/sasl/plain"
)

// Doctor detects missing ACLs, and the commands that it prints grant them.
func TestDoctorFindsMissingACLs(t *testing.T) {
	may := func(resource kmsg.ACLResourceType, name string, op kmsg.ACLOperation) kfake.ACL {
		return kfake.ACL{Resource: resource, Name: name, Pattern: kmsg.ACLResourcePatternTypeLiteral, Operation: op, Allow: true}
	}

	broker, err := kfake.NewCluster(kfake.NumBrokers(1), kfake.EnableSASL(), kfake.EnableACLs(), kfake.SeedTopics(1, "shop.order.created"),
		kfake.Superuser("PLAIN", "admin", "secret"), kfake.User("PLAIN", "relay", "hunter22",
			may(kmsg.ACLResourceTypeCluster, "kafka-cluster", kmsg.ACLOperationIdempotentWrite),
			may(kmsg.ACLResourceTypeTopic, "shop.order.created", kmsg.ACLOperationDescribe),
			may(kmsg.ACLResourceTypeTopic, "shop.order.created", kmsg.ACLOperationDescribeConfigs)))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(broker.Close)

	// kfake lacks DescribeQuorum, so it is only offered. Apache Kafka logs an error if it denies that request.
	admin, err := kgo.NewClient(kgo.SeedBrokers(broker.ListenAddrs()...), kgo.SASL(plain.Auth{User: "admin", Pass: "secret"}.AsMechanism()))
	if err != nil {
		t.Fatal(err)
	}
	defer admin.Close()

	offered, err := kmsg.NewPtrApiVersionsRequest().RequestWith(t.Context(), admin)
	if err != nil {
		t.Fatal(err)
	}

	broker.ControlKey(int16(kmsg.ApiVersions), func(req kmsg.Request) (kmsg.Response, error, bool) {
		broker.KeepControl()
		resp := req.ResponseKind().(*kmsg.ApiVersionsResponse)
		resp.ApiKeys = append(slices.Clone(offered.ApiKeys), kmsg.ApiVersionsResponseApiKey{ApiKey: int16(kmsg.DescribeQuorum), MaxVersion: 1})
		return resp, nil, true
	})

	var quorumRequests atomic.Int32
	broker.ControlKey(int16(kmsg.DescribeQuorum), func(req kmsg.Request) (kmsg.Response, error, bool) {
		broker.KeepControl()
		quorumRequests.Add(1)
		return req.ResponseKind(), nil, true
	})

	t.Setenv(envAdmin, "secret")
	c := &deployment{path: programs(t),
		env: map[string]string{"DATABASE_URL": "postgres://127.0.0.1:1/shop", "KAFKA_BROKERS": broker.ListenAddrs()[0], "HTTP_ADDR": "off",
			"KAFKA_SASL_MECHANISM": "PLAIN", "KAFKA_SASL_USERNAME": "relay", "KAFKA_SASL_PASSWORD": "hunter22", envAdmin: "secret", "RELAY_DELIVERY": "exactly-once"}}

	kafka := func(env map[string]string) (failed []finding, out string) {
		bad, out := c.runDoctor(t, env)
		for _, f := range bad {
			if strings.HasPrefix(f.line, "fail") && !strings.Contains(f.line, "PostgreSQL") {
				failed = append(failed, f)
			}
		}
		return failed, out
	}

	failed, out := kafka(nil)
	if len(failed) != 3 {
		t.Fatalf("want a line for the topic, the transactional id and the checkpoints:\n%s", out)
	}

	const cannotAudit = "walrelay audit cannot read shop.order.created"
	if !strings.Contains(out, cannotAudit) {
		t.Errorf("want %q in:\n%s", cannotAudit, out)
	}

	for i, want := range []string{"shop.order.created: the relay lacks the Write ACL", `transactional ids that begin with "walrelay"`, "walrelay.checkpoints"} {
		if !strings.Contains(failed[i].line, want) {
			t.Errorf("want %q in %q", want, failed[i].line)
		}
		c.applyFix(t, failed[i], nil)
	}

	if failed, out := kafka(nil); len(failed) > 0 || strings.Contains(out, cannotAudit) {
		t.Errorf("problems remain after applying the fixes:\n%s", out)
	}
	if quorumRequests.Load() > 0 {
		t.Error("doctor asked for the quorum without the Describe ACL on the cluster")
	}
	if kafka(map[string]string{"KAFKA_SASL_USERNAME": "admin", "KAFKA_SASL_PASSWORD": "secret"}); quorumRequests.Load() == 0 {
		t.Error("doctor did not check the clock although it has the ACL")
	}

	broker.ControlKey(int16(kmsg.SASLAuthenticate), func(req kmsg.Request) (kmsg.Response, error, bool) {
		broker.KeepControl()
		resp := req.ResponseKind().(*kmsg.SASLAuthenticateResponse) // by default kfake just closes the connection
		resp.ErrorCode = kerr.SaslAuthenticationFailed.Code
		return resp, nil, true
	})

	failed, out = kafka(map[string]string{"KAFKA_SASL_PASSWORD": "hunter23"})
	if len(failed) != 1 || !strings.HasPrefix(failed[0].line, "fail  login") ||
		!strings.Contains(strings.Join(failed[0].steps, ""), "check KAFKA_SASL_USERNAME and KAFKA_SASL_PASSWORD") {
		t.Errorf("with a wrong password:\n%s", out)
	}
	if strings.Contains(out, "hunter") {
		t.Errorf("a password was printed:\n%s", out)
	}
}

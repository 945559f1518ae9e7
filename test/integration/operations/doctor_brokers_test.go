package operations

import (
	"net"
	"strings"
	"testing"

	"github.com/twmb/franz-go/pkg/kfake"

	"walrelay/test/integration/fixture"
)

func TestDoctorWarnsOfUncleanElections(t *testing.T) {
	t.Parallel()
	f := fixture.New(t)
	brokers, err := kfake.NewCluster(kfake.NumBrokers(3))
	if err != nil {
		t.Fatal(err)
	}
	defer brokers.Close()
	if err := brokers.CreateTopic("orders", 1, map[string]string{"min.insync.replicas": "2", "unclean.leader.election.enable": "true"}); err != nil {
		t.Fatal(err)
	}

	command := fixture.Command(t, append(f.Environ(), "KAFKA_BROKERS="+brokers.ListenAddrs()[0], "ROUTER_TOPIC=orders", "RELAY_DEAD_LETTER_TOPIC=new",
		"KAFKA_TOPIC_REPLICATION_FACTOR=3", "KAFKA_TOPIC_CONFIG=unclean.leader.election.enable=true,min.insync.replicas=2"), "doctor")
	code := command.Code(t)
	for _, fix := range []string{
		"--entity-name orders --add-config unclean.leader.election.enable=false",
		"KAFKA_TOPIC_CONFIG=min.insync.replicas=2,unclean.leader.election.enable=false",
	} {
		if code != 0 || !strings.Contains(command.Log(), fix) {
			t.Errorf("exit code %d; want 0 and the fix %s:\n%s", code, fix, command.Log())
		}
	}
}

func TestDoctorPlansReplicatedTopics(t *testing.T) {
	t.Parallel()
	f := fixture.New(t)
	brokers, err := kfake.NewCluster(kfake.NumBrokers(3))
	if err != nil {
		t.Fatal(err)
	}
	defer brokers.Close()

	env := append(f.Environ(), "KAFKA_BROKERS="+brokers.ListenAddrs()[0], "ROUTER_TOPIC=orders", "RELAY_DEAD_LETTER_TOPIC=letters",
		"KAFKA_TOPIC_REPLICATION_FACTOR=-1")
	automatic := fixture.Command(t, env, "doctor")
	if code := automatic.Code(t); code != 0 || strings.Contains(automatic.Log(), "new topic") {
		t.Errorf("exit code %d; want 0 and no remark on the new topics:\n%s", code, automatic.Log())
	}

	manual := fixture.Command(t, append(env, "KAFKA_TOPIC_CREATE=false"), "doctor")
	const fix = "--topic letters --config cleanup.policy=delete --replication-factor 3 --config min.insync.replicas=2"
	if code := manual.Code(t); code == 0 || !strings.Contains(manual.Log(), fix) {
		t.Errorf("exit code %d; want a failure and the fix %s:\n%s", code, fix, manual.Log())
	}
}

func TestDoctorLeavesOutAHangingAddress(t *testing.T) {
	t.Parallel()
	f := fixture.New(t)
	hanging, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer hanging.Close()

	address := hanging.Addr().String()
	command := fixture.Command(t, append(f.Environ(), "KAFKA_BROKERS="+address+","+f.Kafka.Brokers()), "doctor")
	if code := command.Code(t); code != 0 || !strings.Contains(command.Log(), address+" is unreachable") {
		t.Errorf("exit code %d; want 0 and a warning of the address:\n%s", code, command.Log())
	}
}

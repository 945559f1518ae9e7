package operations

import (
	"context"
	"flag"
	"fmt"
	"os"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
	"github.com/twmb/franz-go/pkg/sasl/plain"
)

// envAdmin is the variable with the admin password, if the broker requires authentication.
const envAdmin = "KAFKA_ADMIN_PASSWORD"

// list is a flag that may be given more than once.
type list []string

func (l *list) String() string        { return strings.Join(*l, ",") }
func (l *list) Set(text string) error { *l = append(*l, text); return nil }

// tool emulates a Kafka tool. It accepts only the flags that doctor prints.
func tool(name string, args []string) int {
	flags := flag.NewFlagSet(name, flag.ContinueOnError)
	servers := flags.String("bootstrap-server", "", "")
	topic := flags.String("topic", "", "")
	partitions := flags.Int("partitions", -1, "")
	entity := flags.String("entity-type", "", "")
	entityName := flags.String("entity-name", "", "")
	config := flags.String("add-config", "", "")
	principal := flags.String("allow-principal", "", "")
	pattern := flags.String("resource-pattern-type", "literal", "")
	transactional := flags.String("transactional-id", "", "")
	var operations list
	flags.Var(&operations, "operation", "")

	for _, verb := range []string{"create", "alter", "add"} {
		flags.Bool(verb, false, "")
	}
	if err := flags.Parse(args); err != nil {
		return 2
	}

	opts := []kgo.Opt{kgo.SeedBrokers(strings.Split(*servers, ",")...)}
	if password := os.Getenv(envAdmin); password != "" {
		opts = append(opts, kgo.SASL(plain.Auth{User: "admin", Pass: password}.AsMechanism()))
	}

	client, err := kgo.NewClient(opts...)
	if err != nil {
		fmt.Fprintln(os.Stderr, name+":", err)
		return 1
	}
	defer client.Close()

	ctx, cancel := context.WithTimeout(context.Background(), 30*time.Second)
	defer cancel()
	admin := kadm.NewClient(client)
	switch name {
	case "kafka-topics.sh":
		_, err = admin.CreateTopic(ctx, int32(*partitions), -1, nil, *topic)
	case "kafka-configs.sh":
		key, value, _ := strings.Cut(*config, "=")
		if *entity != "topics" {
			err = fmt.Errorf("--entity-type %s", *entity)
			break
		}
		err = alter(ctx, admin, *entityName, key, value)
	case "kafka-acls.sh":
		err = allow(ctx, client, *principal, *topic, *transactional, *pattern, operations)
	default:
		err = fmt.Errorf("unknown Kafka tool")
	}
	if err != nil {
		fmt.Fprintln(os.Stderr, name+":", err)
		return 1
	}
	return 0
}

func alter(ctx context.Context, admin *kadm.Client, topic, name, value string) error {
	answers, err := admin.AlterTopicConfigs(ctx, []kadm.AlterConfig{{Op: kadm.SetConfig, Name: name, Value: &value}}, topic)
	if err != nil {
		return err
	}
	return answers[0].Err
}

func allow(ctx context.Context, client *kgo.Client, principal, topic, transactional, pattern string, operations []string) error {
	req := kmsg.NewPtrCreateACLsRequest()
	for _, name := range operations {
		op, err := kmsg.ParseACLOperation(name)
		if err != nil {
			return err
		}

		c := kmsg.NewCreateACLsRequestCreation()
		c.ResourceType = kmsg.ACLResourceTypeTopic
		c.ResourceName = topic
		c.ResourcePatternType = kmsg.ACLResourcePatternTypeLiteral
		if transactional != "" {
			c.ResourceType = kmsg.ACLResourceTypeTransactionalId
			c.ResourceName = transactional
		}
		if pattern == "prefixed" {
			c.ResourcePatternType = kmsg.ACLResourcePatternTypePrefixed
		}

		c.Principal = principal
		c.Host = "*"
		c.Operation = op
		c.PermissionType = kmsg.ACLPermissionTypeAllow
		req.Creations = append(req.Creations, c)
	}

	resp, err := req.RequestWith(ctx, client)
	if err != nil {
		return err
	}
	for _, r := range resp.Results {
		if r.ErrorCode != 0 {
			return fmt.Errorf("error %d", r.ErrorCode)
		}
	}
	return nil
}

package importer

import (
	"bytes"
	"cmp"
	"encoding/base64"
	"errors"
	"fmt"
	"io"
	"maps"
	"slices"
	"strings"

	"go.yaml.in/yaml/v3"
)

// object is a decoded JSON object or YAML mapping.
type object = map[string]any

func (f *File) parseYAML(text []byte) error {
	const fix = "check the indentation, quotes and aliases, and render templates first"
	for decoder := yaml.NewDecoder(bytes.NewReader(text)); ; {
		var node yaml.Node
		if err := decoder.Decode(&node); errors.Is(err, io.EOF) {
			return nil
		} else if err != nil {
			return syntaxError("YAML", err, fix)
		}

		if err := checkMappings(&node); err != nil {
			return err
		}

		var document any
		if err := node.Decode(&document); err != nil {
			return syntaxError("YAML", err, fix)
		}

		if err := f.addDocument(document); err != nil {
			return err
		}
	}
}

// addDocument adds the connectors and workers of a document, and ignores other resources.
func (f *File) addDocument(document any) error {
	if list, ok := document.([]any); ok {
		for _, item := range list {
			if err := f.addDocument(item); err != nil {
				return err
			}
		}
		return nil
	}

	root, _ := document.(object)
	config, wrapped := root["config"].(object)
	spec := child(root, "spec")
	switch {
	case isListing(root):
		return f.addListing(root)
	case root["connector.class"] != nil:
		return f.addObject(object{}, root)
	case wrapped && root["kind"] == nil:
		return f.addObject(object{"name": root["name"]}, config)
	case root["resource"] != nil, root["terraform_version"] != nil:
		return errTerraform
	case root["items"] != nil:
		return f.addDocument(root["items"])
	case root["kind"] == "KafkaConnector":
		return f.addObject(object{"name": lookup(root, "metadata", "name"), "connector.class": spec["class"], "tasks.max": spec["tasksMax"]}, child(spec, "config"))
	case root["kind"] == "KafkaConnect":
		return f.addObject(strimziWorker(spec), child(spec, "config"))
	case root["kind"] == "ConfigMap":
		return f.addConfigMap(child(root, "data"))
	case root["kind"] != nil:
		return errors.Join(f.addPod(spec), f.addPod(child(spec, "template", "spec")))
	case root["services"] != nil:
		return f.addCompose(child(root, "services"))
	case root["environment"] != nil:
		return f.addCompose(object{"": root})
	case root["env"] != nil:
		return f.addPod(object{"containers": []any{root}})
	case child(root, "debezium") != nil:
		return f.addServerYAML(root)
	case root["connectorConfiguration"] != nil:
		return f.addMSKConnector(root)
	case root["latestRevision"] != nil:
		return f.addMSKWorker(root)
	}

	return f.addObject(object{}, root)
}

// lookup returns the value at a path of field names, or nil.
func lookup(value any, path ...string) any {
	for _, name := range path {
		parent, _ := value.(object)
		value = parent[name]
	}
	return value
}

// child returns the object at a path of field names, or nil.
func child(value any, path ...string) object {
	found, _ := lookup(value, path...).(object)
	return found
}

// isListing recognises the response to GET /connectors?expand=info.
func isListing(root object) bool {
	return slices.ContainsFunc(slices.Collect(maps.Values(root)), func(entry any) bool { return child(entry, "info", "config") != nil })
}

// addListing adds the outbox connectors of a cluster, which usually runs others too.
func (f *File) addListing(root object) error {
	for _, name := range slices.Sorted(maps.Keys(root)) {
		config := child(root[name], "info", "config")
		class, _ := config["connector.class"].(string)
		if !isPostgresConnector(class) || !strings.Contains(fmt.Sprint(config), "EventRouter") {
			f.skipped = append(f.skipped, name)
		} else if err := f.addObject(object{"name": name}, config); err != nil {
			return err
		}
	}
	return nil
}

// strimziWorker returns the worker properties that Strimzi derives from a KafkaConnect resource.
func strimziWorker(spec object) object {
	worker := object{"bootstrap.servers": spec["bootstrapServers"], "key.converter": jsonConverterClass, "value.converter": jsonConverterClass}
	protocol := "PLAINTEXT"
	if spec["tls"] != nil {
		protocol = "SSL"
	}

	if kind, _ := lookup(spec, "authentication", "type").(string); kind != "" && kind != "tls" {
		protocol = "SASL_" + protocol
		worker["sasl.mechanism"] = cmp.Or(map[string]string{"oauth": "OAUTHBEARER"}[kind], strings.ToUpper(kind))
	}

	worker["security.protocol"] = protocol
	return worker
}

// addObject adds config on top of defaults.
func (f *File) addObject(defaults, config object) error {
	maps.Copy(defaults, config)
	values := make(map[string]string)
	for _, name := range slices.Sorted(maps.Keys(defaults)) {
		switch value := defaults[name].(type) {
		case nil:
		case object, map[any]any, []any:
			return fmt.Errorf("property %q is a list or an object: Kafka Connect takes a string, a number or a boolean", name)
		default:
			values[name] = fmt.Sprint(value)
		}
	}
	return f.add(values)
}

// addMSKConnector adds the output of aws kafkaconnect describe-connector.
func (f *File) addMSKConnector(root object) error {
	config := child(root, "connectorConfiguration")
	if class, _ := config["connector.class"].(string); class == "" {
		return errors.New("connectorConfiguration has no connector.class")
	}
	if err := f.addObject(object{"name": root["connectorName"]}, config); err != nil {
		return err
	}

	c := f.connectors[len(f.connectors)-1]
	// The worker's connection is described next to the connector, not in the worker's configuration.
	imply := func(option, field, value string) {
		if key := "producer.override." + option; !c.has(key) && value != "" {
			c.byKey[key] = &property{name: field, value: value}
		}
	}

	brokers, _ := lookup(root, "kafkaCluster", "apacheKafkaCluster", "bootstrapServers").(string)
	imply("bootstrap.servers", "kafkaCluster", brokers)

	protocol := "SSL"
	if lookup(root, "kafkaClusterClientAuthentication", "authenticationType") == "IAM" {
		protocol = "SASL_SSL"
		imply("sasl.mechanism", "kafkaClusterClientAuthentication", "AWS_MSK_IAM")
	}
	if lookup(root, "kafkaClusterEncryptionInTransit", "encryptionType") == "TLS" {
		imply("security.protocol", "kafkaClusterEncryptionInTransit", protocol)
	}

	if child(root, "workerConfiguration") == nil {
		defaults := map[string]string{"key.converter": stringConverterClass, "value.converter": stringConverterClass}
		c.worker = newPropertySet("MSK Connect's default worker", defaults)
	} else {
		f.notes = appendNew(f.notes, "The worker's file is the output of aws kafkaconnect describe-worker-configuration --worker-configuration-arn ARN.")
	}

	return nil
}

// addMSKWorker adds the output of aws kafkaconnect describe-worker-configuration.
func (f *File) addMSKWorker(root object) error {
	content, _ := lookup(root, "latestRevision", "propertiesFileContent").(string)
	text, err := base64.StdEncoding.DecodeString(content)
	if err != nil {
		return errors.New("propertiesFileContent is not base64: give the worker's properties as a file")
	}
	return f.parseProperties(text)
}

package importer

import (
	"errors"
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strings"
)

// unknownValue stands for text that a shell, Compose or Kubernetes inserts. It matches placeholder.
const unknownValue = "{{unknown}}"

// exportServer is the advice for a configuration of which the input shows only a part.
const exportServer = `import what the container sees, with
  docker exec NAME sh -c 'cat conf*/application.properties; echo; env' | walrelay import debezium -
or the same with kubectl exec POD --`

var (
	serverVariable   = regexp.MustCompile(`(?m)^[ \t]*(export[ \t]+)?DEBEZIUM_(SOURCE|SINK|FORMAT|TRANSFORMS|PREDICATES)\w*[ \t]*=`)
	serverAssignment = regexp.MustCompile(`(^|[^\w{$])DEBEZIUM_(SOURCE|SINK|FORMAT|TRANSFORMS|PREDICATES)`)
	serverName       = regexp.MustCompile(`(?i)^(%[^.]+\.|_[a-z]+_)?debezium[._](source|sink|format|transforms|predicates)`)
	runtimeName      = regexp.MustCompile(`(?i)^(%[^.]+\.|_[a-z]+_)?(debezium|quarkus|smallrye)[._]`)
	variableLine     = regexp.MustCompile(`^[ \t]*(export[ \t]+)?(\w+)[ \t]*=[ \t]*(.*)`)
	systemProperty   = regexp.MustCompile(`-D(debezium\.|quarkus\.profile|(quarkus|smallrye)\.config\.)`)
	inlineComment    = regexp.MustCompile(`[ \t]+#.*`)
	bareReference    = regexp.MustCompile(`\$[A-Za-z_]\w*`)
	configMount      = regexp.MustCompile(`/debezium/conf(ig)?(/?$|/?[:, \]]|/application)`)
)

func configuresServer(values map[string]string) bool {
	return slices.ContainsFunc(slices.Collect(maps.Keys(values)), serverName.MatchString)
}

// addServer adds a Debezium Server with its application.properties and its environment.
func (f *File) addServer(properties, environment map[string]string) error {
	variables := make(map[string]string)
	for _, name := range slices.Sorted(maps.Keys(environment)) {
		if systemProperty.MatchString(environment[name]) {
			return fmt.Errorf("%q sets Java system properties, which override all others: write them as variables", name)
		}
		if runtimeName.MatchString(name) {
			variables[name] = environment[name]
		}
	}

	for name := range properties {
		if serverAssignment.MatchString(name) {
			return errors.New("a DEBEZIUM_* variable is written as a property: write NAME=value, or give the whole Compose or Kubernetes file")
		}
	}

	if err := checkPropertyCount(len(properties) + len(variables)); err != nil {
		return err
	}

	s := fromServer(properties, variables)
	if !s.has("connector.class") {
		return errors.New("a configuration of Debezium Server lacks debezium.source.connector.class, so it is incomplete: " + exportServer)
	}
	if len(properties) == 0 {
		f.notes = appendNew(f.notes, "Only variables were read. If Debezium Server also has an application.properties, import both as one file.")
	}

	f.connectors = append(f.connectors, s)
	return nil
}

// addContainer adds a container if its environment configures Debezium Server. partial says that
// it also has a configuration file or variables from elsewhere.
func (f *File) addContainer(environment map[string]string, partial bool) error {
	switch {
	case !configuresServer(environment):
		return nil
	case partial:
		return errors.New("the container of Debezium Server also reads a configuration file or variables that are defined elsewhere: " + exportServer)
	}
	return f.addServer(nil, environment)
}

// parseVariables reads an environment file or the output of env. Its other lines are properties.
func (f *File) parseVariables(text []byte) error {
	environment := make(map[string]string)
	lines := strings.Split(string(text), "\n")
	continued := false // the line belongs to the preceding property
	for i, line := range lines {
		m := variableLine.FindStringSubmatch(line)
		if !continued && !hashLine.MatchString(line) && len(serverAssignment.FindAllString(line, 2)) > len(serverVariable.FindAllString(line, 1)) {
			return fmt.Errorf("line %d: invalid variable: write each NAME=value on a line of its own", i+1)
		}
		if m == nil || continued {
			continued = strings.HasSuffix(line, `\`) && !hashLine.MatchString(line)
			continue
		}

		lines[i] = ""
		switch exported, name, value := m[1] != "", m[2], m[3]; {
		case !runtimeName.MatchString(name):
			environment[name] = value
		case exported, strings.HasPrefix(value, `"`), strings.HasPrefix(value, "'"):
			unquoted, ok := assignedValue(value)
			if !ok {
				return fmt.Errorf("line %d: invalid variable: write NAME='value' on one line", i+1)
			}
			assign(environment, name, unquoted)
		default:
			environment[name] = bareReference.ReplaceAllLiteralString(inlineComment.ReplaceAllString(value, ""), unknownValue)
		}
	}

	properties, err := readProperties([]byte(strings.Join(lines, "\n")))
	if err != nil {
		return err
	}

	return f.addServer(properties, environment)
}

var (
	composeReference    = regexp.MustCompile(`\$(\$|\{[^}]*\}|[A-Za-z_]\w*)`)
	kubernetesReference = regexp.MustCompile(`\$(\$|\([^)]*\))`)
)

// interpolate reduces $$ to $, and replaces the references that the expression finds with unknownValue.
func interpolate(reference *regexp.Regexp, value any) string {
	if value == nil {
		return unknownValue
	}

	return reference.ReplaceAllStringFunc(fmt.Sprint(value), func(match string) string {
		if match == "$$" {
			return "$"
		}
		return unknownValue
	})
}

func (f *File) addCompose(services object) error {
	for _, name := range slices.Sorted(maps.Keys(services)) {
		service := child(services, name)
		environment := make(map[string]string)
		for name, value := range child(service, "environment") {
			environment[name] = interpolate(composeReference, value)
		}

		entries, _ := service["environment"].([]any)
		for _, entry := range entries {
			setVariable(environment, interpolate(composeReference, entry))
		}

		partial := service["env_file"] != nil || service["extends"] != nil || configMount.MatchString(fmt.Sprint(service["volumes"], service["configs"]))
		if err := f.addContainer(environment, partial); err != nil {
			return err
		}
	}
	return nil
}

// setVariable sets NAME=value. Docker takes the value of a bare NAME from the caller's environment.
func setVariable(environment map[string]string, entry string) {
	name, value, found := strings.Cut(entry, "=")
	if !found {
		value = unknownValue
	}
	environment[name] = value
}

func (f *File) addPod(spec object) error {
	containers, _ := spec["containers"].([]any)
	for _, container := range containers {
		environment := make(map[string]string)
		entries, _ := lookup(container, "env").([]any)
		for _, entry := range entries {
			environment[fmt.Sprint(lookup(entry, "name"))] = interpolate(kubernetesReference, lookup(entry, "value"))
		}

		partial := lookup(container, "envFrom") != nil || configMount.MatchString(fmt.Sprint(lookup(container, "volumeMounts")))
		if err := f.addContainer(environment, partial); err != nil {
			return err
		}
	}
	return nil
}

// addConfigMap adds a ConfigMap that holds Debezium Server's application.properties or its variables.
func (f *File) addConfigMap(data object) error {
	environment := make(map[string]string)
	for name, value := range data {
		environment[name] = fmt.Sprint(value)
	}

	properties, err := readProperties([]byte(environment["application.properties"]))
	switch {
	case err != nil:
		return fmt.Errorf("application.properties: %w", err)
	case !configuresServer(properties) && !configuresServer(environment):
		return nil
	}

	return f.addServer(properties, environment)
}

// addServerYAML adds Debezium Server's application.yaml, whose nested keys form the properties' names.
func (f *File) addServerYAML(root object) error {
	properties := make(map[string]string)
	var flatten func(name string, value any)
	flatten = func(name string, value any) {
		switch value := value.(type) {
		case nil:
		case object:
			for key, nested := range value {
				flatten(strings.TrimPrefix(name+"."+key, "."), nested)
			}
		case map[any]any: // the key ~ holds the value of a name that is also a prefix
			for key, nested := range value {
				if key == nil {
					flatten(name, nested)
				} else {
					flatten(fmt.Sprint(name, ".", key), nested)
				}
			}
		case []any:
			var entries []string
			for _, entry := range value {
				entries = append(entries, fmt.Sprint(entry))
			}
			properties[name] = strings.Join(entries, ",")
		default:
			properties[name] = fmt.Sprint(value)
		}
	}

	flatten("", root)
	return f.addServer(properties, nil)
}

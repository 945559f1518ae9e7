package importer

import (
	"cmp"
	"maps"
	"regexp"
	"slices"
	"strings"

	"walrelay/internal/commalist"
)

// serverKey is the prefix under which a set keeps each of Debezium Server's own properties. Those
// that take effect also appear under Kafka Connect's name.
const serverKey = "server:"

// fromServer maps the configuration of Debezium Server to that of an equivalent connector.
func fromServer(properties, variables map[string]string) *propertySet {
	s := newPropertySet("Debezium Server", nil)
	s.server = true
	effective := s.resolveSources(properties, variables)

	// The order is the Server's own: a later assignment overrides an earlier one.
	assign := func(from, to string) {
		for name, p := range effective {
			if rest, found := strings.CutPrefix(name, from); found && !ignoredByEngine.MatchString(name) {
				s.byKey[to+rest] = p
			}
		}
	}

	assign("debezium.source.", "")
	assign("debezium.sink.kafka.producer.", "producer.override.")

	for _, list := range []string{"transforms", "predicates"} {
		if p := effective["debezium."+list]; p != nil && p.value != "" {
			assign("debezium."+list, list)
		}
	}

	for _, part := range []string{"key", "value", "header"} {
		s.resolveFormat(effective, part)
	}

	for _, key := range s.keys("transforms.") {
		if strings.HasSuffix(key, ".replacement") && s.byKey[key].external {
			s.refuse(key, "contains a placeholder, which is expanded at deployment: insert the value, or write $${name} for a capture group")
		}
	}

	for name, p := range effective {
		switch {
		case name == "debezium.sink.type":
			s.byKey[name] = p
		case otherSources.MatchString(name) && p.value != "" && p.value != "prod":
			s.refuse(serverKey+p.name, "selects other properties: put those that apply into one file, and remove this one")
		case name == "debezium.engine.factory" && !strings.HasPrefix(p.value, "io.debezium.embedded."):
			s.refuse(serverKey+p.name, "runs Java code that can change the records")
		}
	}

	if sink := s.use("debezium.sink.type", "", "KAFKA_BROKERS"); sink != "kafka" {
		s.refuse("debezium.sink.type", "walrelay publishes only to Kafka, and the sink is "+cmp.Or(sink, "not set"))
	}

	return s
}

var (
	// ignoredByEngine matches what only a Kafka Connect worker reads, and what resolveFormat assigns.
	ignoredByEngine = regexp.MustCompile(`^debezium\.source\.(producer\.|topic\.creation\.|exactly\.once\.|((key|value|header)\.)?converter(\.|$))`)
	otherSources    = regexp.MustCompile(`^((quarkus|smallrye)\.config\.(locations|profile)|quarkus\.(profile$|debezium\.)|config.ordinal$)`)
	formatOfPart    = regexp.MustCompile(`^debezium\.format\.(key|value|header)(\.|$)`)
	notAlphanumeric = regexp.MustCompile(`[^A-Za-z0-9]`)
)

// resolveSources returns the properties that Quarkus selects, by their dotted names. A variable
// overrides the file, and within either a property of the profile prod overrides one without a profile.
func (s *propertySet) resolveSources(properties, variables map[string]string) map[string]*property {
	effective := s.resolveProfiles(properties, func(name string) string { return name })

	// A variable's name has lost the case and punctuation of the property that it overrides.
	dotted := make(map[string]string)
	for name := range effective {
		dotted[variableName(name)] = name
	}

	maps.Copy(effective, s.resolveProfiles(variables, func(name string) string {
		if strings.Contains(name, ".") {
			return name
		}

		profile := ""
		if rest, found := strings.CutPrefix(name, "_"); found {
			profile, name, _ = strings.Cut(rest, "_")
			profile = "%" + strings.ToLower(profile) + "."
		}
		return profile + cmp.Or(dotted[variableName(name)], strings.ToLower(strings.ReplaceAll(name, "_", ".")))
	}))

	return effective
}

func variableName(name string) string {
	return strings.ToUpper(notAlphanumeric.ReplaceAllString(name, "_"))
}

// resolveProfiles adds the values of one source to the set, and returns those that apply in production.
func (s *propertySet) resolveProfiles(values map[string]string, dotted func(string) string) map[string]*property {
	general := make(map[string]*property)
	production := make(map[string]*property)
	for _, written := range slices.Sorted(maps.Keys(values)) {
		name := dotted(written)
		p := serverProperty(written, values[written])
		s.byKey[serverKey+written] = p

		switch profiles, rest, _ := strings.Cut(name, "."); {
		case !strings.HasPrefix(name, "%"):
			general[name] = p
		case slices.Contains(commalist.Split(profiles[1:]), "prod"):
			production[rest] = p
		}
	}

	maps.Copy(general, production)
	return general
}

// Quarkus expands ${name} in every value, unless it is escaped. Its versions differ on other uses of $$.
var (
	unescape       = strings.NewReplacer("$${", "${", `\${`, "${")
	withoutEscaped = strings.NewReplacer("$${", "", `\${`, "", "$$", "${")
)

func serverProperty(name, value string) *property {
	return &property{name: name, value: unescape.Replace(strings.TrimSpace(value)), external: placeholder.MatchString(withoutEscaped.Replace(value))}
}

// resolveFormat sets the converter of a record's key, value or header, and its options.
func (s *propertySet) resolveFormat(effective map[string]*property, part string) {
	key := part + ".converter"
	for _, prefix := range []string{"debezium.source.converter.", "debezium.source." + key + ".", "debezium.format.", "debezium.format." + part + "."} {
		for name, p := range effective {
			if option, found := strings.CutPrefix(name, prefix); found && (prefix != "debezium.format." || !formatOfPart.MatchString(name)) {
				s.byKey[key+"."+option] = p
			}
		}
	}

	s.byKey[key] = cmp.Or(effective["debezium.format."+part], &property{})
	format := cmp.Or(strings.ToLower(s.use(key, "", "ROUTER_"+strings.ToUpper(part)+"_CONVERTER")), "json")
	classes := map[string]string{
		"json": jsonConverterClass, "jsonbytearray": jsonConverterClass, "simplestring": stringConverterClass, "binary": binaryConverterClass,
	}
	s.byKey[key].value = cmp.Or(classes[format], format)

	switch class := s.peek(key + ".class"); {
	case s.has(key + ".class"):
		s.byKey[key] = s.byKey[key+".class"]
		if (format == "json" || format == "simplestring") && (strings.Contains(class, "Binary") || strings.Contains(class, "Byte")) {
			s.refuse(key, "Debezium Server decodes this converter's bytes as UTF-8 with the format "+format+"; walrelay leaves them unchanged")
		}
	case classes[format] == jsonConverterClass && part != "header" && s.has(key+".apicurio.registry.url"):
		s.refuse(key+".apicurio.registry.url", "selects Apicurio's ExtJsonConverter, of which walrelay has no equivalent")
	}
}

package importer

import (
	"cmp"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"walrelay/internal/commalist"
)

const (
	eventRouterClass = "io.debezium.transforms.outbox.EventRouter"
	stockTransforms  = "org.apache.kafka.connect.transforms."
)

// translateTransforms follows a table's rows, or the logical messages, through the transforms, and
// reports whether they are routed as outbox events.
func (t *translation) translateTransforms(p *pipeline) (routed bool) {
	c := t.connector
	for _, alias := range commalist.Split(c.use("transforms", "", "ROUTER_FORMAT")) {
		prefix := "transforms." + alias + "."
		if !t.applies(p, prefix) {
			continue
		}

		switch class := c.use(prefix+"type", "", "ROUTER_FORMAT"); {
		case class == decodeClass:
			t.translateDecoding(p, prefix)
		case class == eventRouterClass && p.messages != nil && !p.messages.decoded: // passes raw messages through
		case class == eventRouterClass:
			// Only the first EventRouter has an effect; later ones pass its records through.
			if !routed {
				t.translateEventRouter(p, prefix)
			}
			routed = true
		case class == stockTransforms+"Filter" && p.messages != nil:
			t.result.note("Transform %s drops the logical messages; walrelay does not publish them.", alias)
			c.classifyRest("message.prefix.", notNeeded, "the messages are dropped")
			return false
		case class == stockTransforms+"Filter":
			t.result.note("Transform %s drops the records of %s; walrelay does not publish that table.", alias, p.table)
			return false
		case class == stockTransforms+"RegexRouter" && routed:
			t.translateRegexRouter(p, prefix)
		case class == stockTransforms+"InsertHeader" && routed:
			t.translateInsertHeader(p, prefix)
		case class == stockTransforms+"RegexRouter", class == stockTransforms+"InsertHeader":
			c.refuse(prefix+"type", "is supported only after the event router")
		case class == stockTransforms+"DropHeaders" && onlyContextHeaders(c.use(prefix+"headers", "", "walrelay writes no context headers")):
		default:
			c.refuse(prefix+"type", "walrelay has no equivalent of the transform "+cmp.Or(class, "without a type"))
			c.classifyRest(prefix, unsupported, "belongs to an unsupported transform")
		}
	}

	switch {
	case routed:
	case p.messages != nil:
		t.result.problem("Logical messages do not pass through the decoding transform and then the event router, so Debezium publishes them "+
			"as change events on topic %s. walrelay cannot: keep a connector for them.", t.sourceTopic(p, "ROUTER_FORMAT"))
	case p.table.Name != "":
		t.result.problem(
			"Table %s does not pass through the event router, and walrelay publishes no change events: keep a connector for it, and remove it from this file.", p.table)
	}

	return routed
}

func onlyContextHeaders(list string) bool {
	return !slices.ContainsFunc(commalist.Split(list), func(name string) bool { return !strings.HasPrefix(name, "__debezium.context.") })
}

// sourceTopic returns the topic of a pipeline's records before any transform.
func (t *translation) sourceTopic(p *pipeline, target string) string {
	c := t.connector
	key := c.either("topic.prefix", "database.server.name")
	if !c.has(key) {
		c.refuse(key, "is not set, and Debezium has no default")
	}
	if p.messages != nil {
		return c.use(key, "", target) + ".message"
	}
	return c.use(key, "", target) + "." + p.table.String()
}

// applies evaluates a transform's predicate, which must have one result for all rows of the table.
func (t *translation) applies(p *pipeline, transform string) bool {
	const target = "selects the transforms of each table"
	c := t.connector
	name := c.use(transform+"predicate", "", target)
	if name == "" {
		return true
	}

	c.classify("predicates", translated, target)
	prefix := "predicates." + name + "."
	negate := c.useBool(transform+"negate", "false", target)

	if c.use(prefix+"type", "", target) != stockTransforms+"predicates.TopicNameMatches" {
		c.refuse(prefix+"type", "only TopicNameMatches is supported")
		return true
	}

	pattern := c.use(prefix+"pattern", "", target)
	re := t.compile(prefix+"pattern", pattern)
	template, routed := p.settings["ROUTER_TOPIC"]
	switch {
	case re == nil:
		return true
	case p.table.Name == "":
		return c.peek(transform+"type") != stockTransforms+"Filter"
	case !routed:
		return re.MatchString(t.sourceTopic(p, target)) != negate
	case c.peek(transform+"type") == eventRouterClass:
		return false
	}

	if p.settings["ROUTER_TOPIC_REGEX"]+p.settings["ROUTER_TOPIC_RENAME"] == "" {
		start, _, variable := strings.Cut(template, "{")
		if !variable {
			return re.MatchString(template) != negate
		}
		required, _ := regexp.MustCompile(pattern).LiteralPrefix()
		if !strings.HasPrefix(start, required) && !strings.HasPrefix(required, start) {
			return negate
		}
	}

	c.refuse(transform+"predicate", "depends on each row's topic, but walrelay treats all rows of a table alike")
	return c.peek(transform+"type") != stockTransforms+"Filter"
}

func (t *translation) translateRegexRouter(p *pipeline, prefix string) {
	const setting = "ROUTER_TOPIC_RENAME"
	expression := t.connector.use(prefix+"regex", "", setting)
	if re := t.compile(prefix+"regex", expression); re != nil {
		replacement := t.connector.use(prefix+"replacement", "", setting)
		replacement = t.rewriteGroups(prefix+"replacement", replacement, re, func(group string) string { return "${" + group + "}" })
		p.settings.append(setting, " ", expression+"=>"+replacement)
	}
}

// Kafka Connect's InsertHeader parses its literal as a typed value, which can change the text. These
// patterns identify the literals that reach the header unchanged.
var (
	wordLiteral   = regexp.MustCompile(`^[A-Za-z_][\w./+;= -]*$`)
	scalarLiteral = regexp.MustCompile(`^(0|[1-9]\d{0,8}|true|false)$`)
	keywordPrefix = regexp.MustCompile(`(?i)^(true|false|null)\b`)
)

func (t *translation) translateInsertHeader(p *pipeline, prefix string) {
	const setting = "ROUTER_HEADERS"
	c := t.connector
	name := c.use(prefix+"header", "", setting)
	literal := c.use(prefix+"value.literal", "", setting)
	switch converter := p.settings["ROUTER_HEADER_CONVERTER"]; {
	case strings.ContainsAny(name, ",="):
		c.refuse(prefix+"header", "ROUTER_HEADERS cannot express a name with ',' or '='")
	case secretName.MatchString(name):
		c.refuse(prefix+"value.literal", "may be a secret and is not printed: add it to ROUTER_HEADERS")
	case converter == withSchema:
		c.refuse(prefix+"value.literal", "constant headers with a JSON schema are not supported")
	case wordLiteral.MatchString(literal) && !keywordPrefix.MatchString(literal), scalarLiteral.MatchString(literal) && converter != "json":
		p.settings.append(setting, ",", name+"="+literal)
	default:
		c.refuse(prefix+"value.literal", "Kafka Connect may reformat this literal: add the header to ROUTER_HEADERS as it appears on the topic")
	}
}

var (
	secretName    = regexp.MustCompile(`(?i)password|secret|token|authorization|api.?key`)
	javaReference = regexp.MustCompile(`\\.|\$\{\w+\}|\$\d+|[${}]`)
)

// rewriteGroups replaces the group references of a Java replacement with format(group number).
func (t *translation) rewriteGroups(key, replacement string, re *regexp.Regexp, format func(group string) string) string {
	return javaReference.ReplaceAllStringFunc(replacement, func(reference string) string {
		name := strings.Trim(reference, "${}")
		if len(name) > 1 && name[0] == '\\' {
			return name[1:]
		}

		if group := re.SubexpIndex(name); group > 0 {
			return format(strconv.Itoa(group))
		}

		// Java uses the longest valid group number: with one group, $12 is group 1 followed by "2".
		for end := len(name); end > 0; end-- {
			if group, err := strconv.Atoi(name[:end]); err == nil && group <= re.NumSubexp() {
				return format(strconv.Itoa(group)) + name[end:]
			}
		}

		t.connector.refuse(key, "refers to a capture group that the expression lacks: replace any placeholder with its value")
		return ""
	})
}

// append adds an entry to a setting that is a list.
func (s settings) append(name, separator, entry string) {
	if s[name] != "" {
		s[name] += separator
	}
	s[name] += entry
}

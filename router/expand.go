package router

import "strconv"

// expander reproduces Debezium's JSON expansion: it infers a schema and encodes the payload by it.
// Null fields and empty arrays have no schema and are omitted. Each object in an array, or in an
// array of arrays, gets the union of the fields of all of them.
type expander struct {
	document
	shapes  []shape // index 0 is unused and means no schema
	nulls   bool    // keep null fields
	plain   bool    // the schema adds and reorders no fields, which allows a fast path
	simple  bool    // no string needs re-encoding
	budget  int     // remaining name comparisons; keeps the cost linear in the payload size
	scratch []byte
	path    []byte // names of the structs that appendSchema is in

	limit int // of the value in bytes, or 0
	start int // offset of the value in the record's buffer
}

// shape is the schema of a value.
type shape struct {
	kind        byte // a node kind; nodeTrue for any boolean, nodeNull if always null
	name        span
	child, next int32 // links an object's fields, or an array's element
}

// expansion is the outcome of schema inference.
type expansion uint8

const (
	expanded       expansion = iota
	noSchema                 // the payload stays a string
	schemaConflict           // the payload contradicts its inferred schema, and is written as plain JSON
)

// analyze parses a payload and infers its schema.
func (e *expander) analyze(payload []byte) (root, schema int32, outcome expansion) {
	if len(payload) == 0 || payload[0] != '{' && payload[0] != '[' {
		return 0, 0, noSchema
	}

	root, ok := e.read(payload)
	if !ok {
		return 0, 0, noSchema
	}

	e.shapes = append(e.shapes[:0], shape{})
	e.plain = true
	e.simple = simple(payload)
	e.budget = 1000 + 16*len(payload)

	schema, outcome = e.infer(root)
	switch {
	case outcome != expanded:
		return root, 0, outcome
	case schema == 0:
		return root, 0, noSchema
	case e.nodes[root].kind == nodeArray, !e.plain && !e.fits(root, schema):
		return root, schema, schemaConflict
	}

	return root, schema, expanded
}

func (e *expander) shape(s shape) int32 {
	e.shapes = append(e.shapes, s)
	return int32(len(e.shapes) - 1)
}

// infer returns the schema of a value, or 0 if it has none.
func (e *expander) infer(at int32) (int32, expansion) {
	n := &e.nodes[at]
	switch n.kind {
	case nodeObject:
		return e.inferObject(n.child)
	case nodeArray:
		if n.child == 0 {
			return 0, expanded
		}
		element, outcome := e.inferElement(n.child)
		if outcome != expanded {
			return 0, outcome
		}
		return e.shape(shape{kind: nodeArray, child: element}), expanded
	case nodeNull:
		if !e.nulls {
			return 0, expanded
		}
	case nodeHuge:
		e.plain = false
	}
	return e.shape(shape{kind: scalar(n.kind)}), expanded
}

func scalar(kind byte) byte {
	switch kind {
	case nodeFalse:
		return nodeTrue
	case nodeHuge:
		return nodeDouble
	}
	return kind
}

func (e *expander) inferObject(child int32) (int32, expansion) {
	of := e.shape(shape{kind: nodeObject})
	var last int32
	for ; child != 0; child = e.nodes[child].next {
		field, outcome := e.infer(child)
		if outcome != expanded {
			return 0, outcome
		}
		if field != 0 {
			e.shapes[field].name = e.nodes[child].name
			e.append(of, last, field)
			last = field
		}
	}
	return of, expanded
}

func (e *expander) append(of, last, field int32) {
	if last == 0 {
		e.shapes[of].child = field
	} else {
		e.shapes[last].next = field
	}
}

// inferElement returns the schema of an array's elements, which must all be of one kind.
func (e *expander) inferElement(first int32) (int32, expansion) {
	sample := first
	for at := first; at != 0; at = e.nodes[at].next {
		switch kind := scalar(e.nodes[at].kind); {
		case kind == nodeNull:
		case e.nodes[sample].kind == nodeNull:
			sample = at
		case kind != scalar(e.nodes[sample].kind):
			return 0, noSchema
		}
	}

	if e.nodes[sample].kind == nodeArray {
		return e.inferNested(first)
	}

	if e.nodes[sample].kind != nodeObject {
		element, outcome := e.infer(sample)
		if element == 0 {
			return 0, noSchema
		}
		return element, outcome
	}

	var all int32
	for at := first; at != 0; at = e.nodes[at].next {
		if e.nodes[at].kind != nodeObject {
			continue
		}

		element, outcome := e.infer(at)
		if outcome != expanded {
			return 0, outcome
		}
		if all != 0 && e.equalSchemas(e.shapes[all].child, e.shapes[element].child) {
			continue
		}

		e.plain = e.plain && all == 0
		all = e.merge(all, element)
		if e.budget < 0 {
			return 0, schemaConflict
		}
	}

	return all, expanded
}

// inferNested returns the common schema of the arrays in an array. Once one of them has a schema,
// those without one are left to fits.
func (e *expander) inferNested(first int32) (int32, expansion) {
	e.plain = false
	var all int32
	for at := first; at != 0; at = e.nodes[at].next {
		if e.isBlank(at) {
			continue
		}

		switch element, outcome := e.infer(at); {
		case outcome == expanded:
			all = e.merge(all, element)
		case outcome == schemaConflict, all == 0:
			return 0, outcome
		}

		if e.budget < 0 {
			return 0, schemaConflict
		}
	}

	if all == 0 {
		return 0, noSchema
	}

	return all, expanded
}

// isBlank reports whether a node is null or an empty array.
func (e *expander) isBlank(at int32) bool {
	n := &e.nodes[at]
	return n.kind == nodeNull || n.kind == nodeArray && n.child == 0
}

// merge adds the fields of other to into. If their kinds conflict, into remains, and fits fails later.
func (e *expander) merge(into, other int32) int32 {
	if into == 0 {
		return other
	}

	switch s := &e.shapes[into]; {
	case s.kind == nodeNull:
		s.kind = e.shapes[other].kind
		s.child = e.shapes[other].child
	case s.kind != e.shapes[other].kind:
	case s.kind == nodeArray:
		e.merge(s.child, e.shapes[other].child)
	case s.kind == nodeObject:
		for field := e.shapes[other].child; field != 0 && e.budget >= 0; {
			next := e.shapes[field].next
			e.mergeField(into, field)
			field = next
		}
	}

	return into
}

func (e *expander) mergeField(into, field int32) {
	var last int32
	for at := e.shapes[into].child; at != 0; last, at = at, e.shapes[at].next {
		e.budget--
		if e.same(e.shapes[at].name, e.shapes[field].name) {
			e.merge(at, field)
			return
		}
	}

	e.shapes[field].next = 0
	e.append(into, last, field)
}

// fits reports whether a value conforms to a schema, and the schema has a field for each value.
func (e *expander) fits(at, schema int32) bool {
	n := &e.nodes[at]
	s := &e.shapes[schema]
	if n.kind == nodeNull {
		return true
	}
	if n.kind == nodeHuge || scalar(n.kind) != s.kind {
		return false
	}

	switch n.kind {
	case nodeArray:
		for child := n.child; child != 0; child = e.nodes[child].next {
			if !e.fits(child, s.child) {
				return false
			}
		}
	case nodeObject:
		return e.fitsObject(at, schema)
	}

	return true
}

func (e *expander) fitsObject(at, schema int32) bool {
	values := 0 // those that no field of the schema has matched yet
	for child := e.nodes[at].child; child != 0; child = e.nodes[child].next {
		if !e.isBlank(child) {
			values++
		}
	}

	from := e.nodes[at].child
	for field := e.shapes[schema].child; field != 0; field = e.shapes[field].next {
		if e.nodes[at].child == 0 {
			e.budget-- // find compares no names, but the field is written
		}

		found := e.find(at, &from, field)
		if e.budget < 0 || found != 0 && !e.fits(found, field) {
			return false
		}
		if found != 0 && !e.isBlank(found) {
			values--
		}
	}

	return values == 0
}

// find returns the node of the object's field that matches a schema field, or 0. Object and schema
// usually list fields in the same order, so the search starts at *from and advances it.
func (e *expander) find(of int32, from *int32, field int32) int32 {
	name := e.shapes[field].name
	for at := *from; at != 0; at = e.nodes[at].next {
		e.budget--
		if e.same(e.nodes[at].name, name) {
			*from = e.nodes[at].next
			return at
		}
	}

	for at := e.nodes[of].child; at != 0 && at != *from; at = e.nodes[at].next {
		e.budget--
		if e.same(e.nodes[at].name, name) {
			return at
		}
	}

	return 0
}

// appendValue encodes a value by its schema, or with all its fields if schema is 0. If e.plain is set, the schema
// only omits fields, so it is passed down unchanged and no field is looked up.
func (e *expander) appendValue(dst []byte, at, schema int32) []byte {
	n := &e.nodes[at]
	text := e.Text[n.start:n.end]
	switch n.kind {
	case nodeString:
		return e.appendString(dst, text)
	case nodeDouble:
		if f, err := strconv.ParseFloat(string(text), 64); err == nil && schema != 0 {
			return appendDouble(dst, f, 64)
		}
	case nodeInt:
		if len(text) == 2 && text[0] == '-' && text[1] == '0' {
			return append(dst, '0')
		}
	case nodeArray:
		element := schema
		if !e.plain {
			element = e.shapes[schema].child
		}

		dst = append(dst, '[')
		for child := n.child; child != 0; child = e.nodes[child].next {
			if child != n.child {
				dst = append(dst, ',')
			}
			dst = e.appendValue(dst, child, element)
		}
		return append(dst, ']')
	case nodeObject:
		dst = append(dst, '{')
		if schema == 0 || e.plain {
			dst = e.appendFields(dst, n.child, schema)
		} else {
			dst = e.appendBySchema(dst, at, schema)
		}
		return append(dst, '}')
	}

	return append(dst, text...)
}

// appendFields appends an object's fields in their own order. With a schema, it omits those that have none.
func (e *expander) appendFields(dst []byte, first, schema int32) []byte {
	start := len(dst)
	for child := first; child != 0; child = e.nodes[child].next {
		n := &e.nodes[child]
		keptNull := n.kind == nodeNull && e.nulls
		if schema != 0 && e.isBlank(child) && !keptNull {
			continue
		}

		dst = e.appendName(dst, n.name, len(dst) == start)
		dst = e.appendValue(dst, child, schema)
	}
	return dst
}

func (e *expander) appendBySchema(dst []byte, at, schema int32) []byte {
	from := e.nodes[at].child
	first := e.shapes[schema].child
	for field := first; field != 0 && !e.exceeded(dst); field = e.shapes[field].next {
		dst = e.appendName(dst, e.shapes[field].name, field == first)
		if child := e.find(at, &from, field); child != 0 {
			dst = e.appendValue(dst, child, field)
		} else {
			dst = append(dst, "null"...)
		}
	}
	return dst
}

func (e *expander) appendName(dst []byte, name span, first bool) []byte {
	if !first {
		dst = append(dst, ',')
	}
	return append(e.appendString(dst, e.of(name)), ':')
}

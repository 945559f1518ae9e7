package router

import "walrelay/internal/textscan"

// appendSchema appends an inferred schema in JsonConverter's format. It omits the closing brace so
// that the caller can add a field name. e.path[from:] is the struct's name, empty within nested arrays.
func (e *expander) appendSchema(dst []byte, schema int32, from int) []byte {
	s := &e.shapes[schema]
	kind := ""
	switch s.kind {
	case nodeObject:
		dst = append(dst, `{"type":"struct","fields":[`...)
		end := len(e.path)
		for field := s.child; field != 0 && !e.exceeded(dst); field = e.shapes[field].next {
			if field != s.child {
				dst = append(dst, ',')
			}
			name := e.shapes[field].name
			e.extendPath(from, name)
			dst = e.appendSchema(dst, field, from)
			e.path = e.path[:end]

			dst = append(dst, `,"field":`...)
			dst = e.appendString(dst, e.of(name))
			dst = append(dst, '}')
		}

		dst = append(dst, `],"optional":true`...)
		if from < end && !e.exceeded(dst) {
			dst = append(dst, `,"name":`...)
			dst = appendQuoted(dst, e.path[from:])
		}
		return dst
	case nodeArray:
		dst = append(dst, `{"type":"array","items":`...)
		if e.shapes[s.child].kind != nodeObject {
			from = len(e.path)
		}
		dst = e.appendSchema(dst, s.child, from)
		return append(dst, `},"optional":true`...)
	case nodeString:
		kind = "string"
	case nodeTrue:
		kind = "boolean"
	case nodeInt:
		kind = "int32"
	case nodeLong:
		kind = "int64"
	case nodeDouble:
		kind = "double"
	default:
		kind = "bytes"
	}

	dst = append(dst, `{"type":"`...)
	dst = append(dst, kind...)
	return append(dst, `","optional":true`...)
}

// extendPath turns e.path[from:] into the struct name of a field: the parent's name, a dot and the field name.
func (e *expander) extendPath(from int, name span) {
	if from < len(e.path) {
		e.path = append(e.path, '.')
	}

	o := textscan.Reader{Text: e.of(name)}
	e.path, _ = o.AppendString(e.path)
}

// appendStruct appends an expanded value like Java's Struct.toString, which StringConverter uses.
func (e *expander) appendStruct(dst []byte, at, schema int32) []byte {
	n := &e.nodes[at]
	switch n.kind {
	case nodeString:
		o := textscan.Reader{Text: e.Text[n.start:n.end]}
		dst, _ = o.AppendString(dst)
		return dst
	case nodeArray:
		dst = append(dst, '[')
		for child := n.child; child != 0; child = e.nodes[child].next {
			if child != n.child {
				dst = append(dst, ", "...)
			}
			dst = e.appendStruct(dst, child, e.shapes[schema].child)
		}
		return append(dst, ']')
	case nodeObject:
		dst = append(dst, "Struct{"...)
		from := n.child
		first := true
		for field := e.shapes[schema].child; field != 0; field = e.shapes[field].next {
			child := e.find(at, &from, field)
			if child == 0 || e.nodes[child].kind == nodeNull {
				continue
			}
			if !first {
				dst = append(dst, ',')
			}

			first = false
			o := textscan.Reader{Text: e.of(e.shapes[field].name)}
			dst, _ = o.AppendString(dst)
			dst = append(dst, '=')
			dst = e.appendStruct(dst, child, field)
		}
		return append(dst, '}')
	}
	return e.appendValue(dst, at, schema)
}

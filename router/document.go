package router

import (
	"bytes"

	"walrelay/internal/textscan"
)

// document is a JSON parse tree. Its node slice is reused between documents.
type document struct {
	textscan.Reader
	nodes []node // index 0 is unused and serves as the nil link
}

// node is a JSON value.
type node struct {
	kind        byte // one of the node constants below
	start, end  int  // offsets in the text
	name        span // the field name with its quotes, if the parent is an object
	child, next int32
}

// span is a range of the document's text.
type span struct{ start, end int }

const (
	nodeObject = '{'
	nodeArray  = '['
	nodeString = '"'
	nodeTrue   = 't'
	nodeFalse  = 'f'
	nodeNull   = 'n'
	nodeInt    = 'i' // 32-bit integer
	nodeLong   = 'l' // 64-bit integer
	nodeHuge   = 'h' // larger integer
	nodeDouble = 'd' // number with a fraction or an exponent
)

// indexThreshold is the field count at which duplicate detection switches to a map.
const indexThreshold = 32

// read parses text and reports whether it is valid JSON.
func (d *document) read(text []byte) (root int32, ok bool) {
	d.Reader = textscan.Reader{Text: text}
	d.nodes = append(d.nodes[:0], node{})

	root, ok = d.value(1)
	if ok {
		d.SkipSpace()
		ok = d.At == len(d.Text)
	}
	return root, ok
}

func (d *document) value(level int) (int32, bool) {
	at := int32(len(d.nodes))
	d.nodes = append(d.nodes, node{kind: d.Next(), start: d.At})
	ok := false
	switch d.nodes[at].kind {
	case nodeObject:
		ok = level <= textscan.MaxDepth && d.fields(at, level)
	case nodeArray:
		ok = level <= textscan.MaxDepth && d.elements(at, level)
	case nodeString, nodeTrue, nodeFalse, nodeNull:
		ok = d.SkipValue(level)
	default:
		ok = d.SkipValue(level)
		d.nodes[at].kind = numberKind(d.Text[d.nodes[at].start:d.At])
	}

	d.nodes[at].end = d.At
	return at, ok
}

func (d *document) elements(parent int32, level int) bool {
	d.At++
	for last := int32(0); ; {
		if more, ok := d.NextItem(last == 0, ']'); !more {
			return ok
		}

		child, ok := d.value(level + 1)
		if !ok {
			return false
		}

		d.link(parent, last, child)
		last = child
	}
}

// fields parses an object. A duplicate name keeps its first position and takes its last value.
func (d *document) fields(parent int32, level int) bool {
	d.At++
	var last int32
	count := 0
	var names map[string]int32
	for {
		if more, ok := d.NextItem(count == 0, '}'); !more {
			return ok
		}

		name := span{start: d.At}
		if d.Next() != '"' || !d.SkipValue(level) {
			return false
		}

		name.end = d.At
		if !d.TakeColon() {
			return false
		}

		child, ok := d.value(level + 1)
		if !ok {
			return false
		}

		d.nodes[child].name = name
		count++

		if count == indexThreshold {
			names = make(map[string]int32)
			for at := d.nodes[parent].child; at != 0; at = d.nodes[at].next {
				names[string(d.of(d.nodes[at].name))] = at
			}
		}

		if earlier := d.field(parent, name, names); earlier != 0 {
			next := d.nodes[earlier].next
			d.nodes[earlier] = d.nodes[child]
			d.nodes[earlier].next = next
		} else {
			d.link(parent, last, child)
			last = child
			if names != nil {
				names[string(d.of(name))] = child
			}
		}
	}
}

func (d *document) link(parent, last, child int32) {
	if last == 0 {
		d.nodes[parent].child = child
	} else {
		d.nodes[last].next = child
	}
}

// field returns the node of the parent's field with this name, or 0. names, if not nil, is an index
// of the parent's fields that replaces the linear search.
func (d *document) field(parent int32, name span, names map[string]int32) int32 {
	if names != nil {
		return names[string(d.of(name))]
	}

	for at := d.nodes[parent].child; at != 0; at = d.nodes[at].next {
		if d.same(d.nodes[at].name, name) {
			return at
		}
	}
	return 0
}

func (d *document) of(s span) []byte { return d.Text[s.start:s.end] }

func (d *document) same(a, b span) bool {
	return a == b || a.end-a.start == b.end-b.start && bytes.Equal(d.of(a), d.of(b))
}

// numberKind classifies a number literal.
func numberKind(text []byte) byte {
	digits := text
	if len(digits) > 0 && digits[0] == '-' {
		digits = digits[1:]
	}

	var n uint64
	for _, c := range digits {
		if c < '0' || c > '9' {
			return nodeDouble
		}
		if len(digits) < 20 {
			n = n*10 + uint64(c-'0')
		}
	}

	negative := uint64(len(text) - len(digits)) // the negative range is larger by one
	switch {
	case len(digits) >= 20 || n > 1<<63-1+negative:
		return nodeHuge
	case n > 1<<31-1+negative:
		return nodeLong
	}

	return nodeInt
}

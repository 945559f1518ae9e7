// Package pgarray encodes arrays in PostgreSQL's text format.
package pgarray

// Builder builds an array literal. The zero value is an empty array.
type Builder struct {
	text []byte // lacks the closing brace
}

// Add appends an element.
func (b *Builder) Add(element string) {
	text := append(b.separated(), '"')
	for _, c := range []byte(element) {
		if c == '"' || c == '\\' {
			text = append(text, '\\')
		}
		text = append(text, c)
	}
	b.text = append(text, '"')
}

// AddNull appends NULL.
func (b *Builder) AddNull() { b.text = append(b.separated(), "NULL"...) }

func (b *Builder) separated() []byte {
	if len(b.text) == 0 {
		return append(b.text, '{')
	}
	return append(b.text, ',')
}

// Bytes returns the literal, which is valid until b changes.
func (b *Builder) Bytes() []byte {
	if len(b.text) == 0 {
		return []byte("{}")
	}
	return append(b.text, '}')
}

func (b *Builder) String() string { return string(b.Bytes()) }

// Reset empties the array, and keeps its memory.
func (b *Builder) Reset() { b.text = b.text[:0] }

// Literal returns the array of the elements.
func Literal(elements []string) []byte {
	var b Builder
	for _, e := range elements {
		b.Add(e)
	}
	return b.Bytes()
}

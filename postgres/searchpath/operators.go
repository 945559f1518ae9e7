package searchpath

// Operators compares values of a column's type. The operators of an extension's type, such as citext,
// are not on the sessions' search_path, and those of text would ignore its indexes and its rules.
// The zero value is for types with built-in operators, including enums.
type Operators struct {
	Schema string // the quoted schema of the operators
	Type   string // the qualified type of their operands; for a domain, the base type
}

// Compare returns the condition "left operator right". The casts make the match exact, so that
// PostgreSQL cannot prefer an overload for a domain.
func (o Operators) Compare(left, operator, right string) string {
	if o.Schema == "" {
		return left + " " + operator + " " + right
	}
	return o.cast(left) + " OPERATOR(" + o.Schema + "." + operator + ") " + o.cast(right)
}

// Equal returns the condition "left = right".
func (o Operators) Equal(left, right string) string { return o.Compare(left, "=", right) }

// In returns the condition that value is an element of array.
func (o Operators) In(value, array string) string {
	if o.Schema == "" {
		return value + " = any(" + array + ")"
	}
	return o.cast(value) + " OPERATOR(" + o.Schema + ".=) any(" + o.cast(array) + "[])"
}

// Comparable returns value in a form for IN, IS DISTINCT FROM and row comparisons, which cannot name
// an operator. Arrays compare their elements with the type's own operators, but use no index.
func (o Operators) Comparable(value string) string {
	if o.Schema == "" {
		return value
	}
	return "ARRAY[" + o.cast(value) + "]"
}

func (o Operators) cast(value string) string { return "(" + value + ")::" + o.Type }

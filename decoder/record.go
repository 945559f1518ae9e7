package decoder

import (
	"encoding/binary"
	"encoding/json"
	"unicode/utf8"
)

// TextRecord returns all columns of the current row as a JSON object, with each value as a string in
// PostgreSQL's text format, or as null. It returns nil if the row was not buffered or is not UTF-8 in
// text format. Call it before the next Decode.
func (d *Decoder) TextRecord() []byte {
	if d.fromMessage() {
		return d.messages.record()
	}
	if !d.insert || len(d.tuple) == 0 {
		return nil
	}

	dst := make([]byte, 0, len(d.tuple)+24*len(d.relation.columns)) // a guess at the names and punctuation
	rest := d.tuple
	for i, slot := range d.relation.slots {
		column := d.relation.columns[i]
		dst = append(dst, "{,"[min(i, 1)])
		dst = append(appendJSONString(dst, []byte(column.Name)), ':')

		form := rest[0]
		rest = rest[1:]

		if form == formNull {
			dst = append(dst, "null"...)
			continue
		}
		if form != formText {
			return nil
		}

		n := binary.BigEndian.Uint32(rest)
		text := rest[4 : 4+n]
		rest = rest[4+n:]

		if slot >= 0 && d.row[slot].form == formBytes { // already decoded in place, so encode it again
			text = appendHex(nil, d.row[slot].data)
		}

		if !utf8.Valid(text) {
			return nil
		}
		dst = appendJSONString(dst, text)
	}

	return append(dst, '}')
}

// appendJSONString appends text as a JSON string. It allocates only if text may need escaping.
func appendJSONString(dst, text []byte) []byte {
	for _, c := range text {
		if c < ' ' || c >= utf8.RuneSelf || c == '"' || c == '\\' {
			quoted, _ := json.Marshal(string(text))
			return append(dst, quoted...)
		}
	}
	return append(append(append(dst, '"'), text...), '"')
}

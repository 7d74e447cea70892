// Bodygen writes the methods Append and Decode of the bodies in package protocol, and of the records and rows in
// package codec. Run it with "go generate ./protocol ./codec".
//
// A directive in the comment of a struct lists all its fields in wire order. A long list continues in further
// directives. Only a body begins with a quoted name, which appears in its errors. A struct without such a name is a
// part of other layouts, such as the entry of a list.
//
//	//wire:layout "PROGRESS request" Session Notes:max=MaxProgressNotes
//
// The type of a field decides its encoding; see protocol/primitives.go. A struct is encoded in place. A string or a
// []byte is a short string, and any other slice is a list. Options follow a colon, and are separated by commas:
//
//	medium, long  The string has a u16 or u32 length. Only a []byte can be long.
//	name          The string is a name of at most MaxWireNameBytes.
//	text          Append truncates the string instead of panicking if it is too long.
//	max=LIMIT     Decode refuses a longer list or medium string.
//	as=Name       Errors use this name for the field, or for an entry of the list.
//	optional      The body ends before this field if the field is zero or empty. Decode refuses an explicit zero.
//	placeholder   Like optional, but a zero is encoded if a later field is present.
//
// In a list of strings, max applies to the list, and the other options for strings apply to its entries.
//
// Errors call the field AwaitMs "await ms", or "await_ms" if the word snake_case precedes the fields. That word only
// preserves the errors of existing bodies.
//
// In package codec, the directive is wire:record. It has no name, and it needs no list if the fields are encoded in
// struct order. The parts of a record need no directive. A []byte has a u8 length, a Long a u16 length, and a Blob a
// u32 length. The only options are max, for a list, and optional.
//
// A type that does not fit these rules has no directive, and its methods are written by hand.
package main

import (
	"fmt"
	"go/format"
	"os"
)

// outputFile is the generated file in the directory of the package.
const outputFile = "bodies_generated.go"

func main() {
	source, err := generate(".")
	if err == nil {
		err = os.WriteFile(outputFile, source, 0o644)
	}
	if err != nil {
		fmt.Fprintln(os.Stderr, "bodygen:", err)
		os.Exit(1)
	}
}

// generate returns the content of outputFile for the package in dir.
func generate(dir string) ([]byte, error) {
	pkg, err := loadPackage(dir)
	if err != nil {
		return nil, err
	}
	bodies, err := pkg.bodies()
	if err != nil {
		return nil, err
	}
	var w writer
	if pkg.hasRecords {
		w.writeRecords(bodies)
	} else {
		w.writeBodies(bodies)
	}
	return format.Source(w.Bytes())
}

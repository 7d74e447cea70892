package main

import (
	"context"
	"os"
	"strings"

	"github.com/spf13/cobra"
	"github.com/spf13/cobra/doc"
)

// manCommand returns the hidden command that writes manual pages, for packagers.
func (a *app) manCommand() *cobra.Command {
	c := &cobra.Command{
		Use:    "man DIR",
		Short:  "Write the manual pages into a directory",
		Hidden: true,
		Args:   cobra.ExactArgs(1),
	}
	c.RunE = a.does(func(_ context.Context, args []string) error {
		if err := os.MkdirAll(args[0], 0o755); err != nil {
			return err
		}
		root := c.Root()
		forManual(root)
		return doc.GenManTree(root, &doc.GenManHeader{Source: "leasemq", Manual: "leasemq"}, args[0])
	})
	return c
}

// forManual converts the help of c and its subcommands to Markdown, from which cobra generates manual pages.
func forManual(c *cobra.Command) {
	c.DisableAutoGenTag = true
	if c.Long != "" {
		c.Long = asMarkdown(c.Long)
	}
	for _, sub := range c.Commands() {
		forManual(sub)
		if sub.IsAdditionalHelpTopicCommand() { // cobra writes no page for it
			c.Long += "\n\n" + sub.Long
		}
	}
}

// asMarkdown turns the indented lines of a help text into code blocks. The other lines become paragraphs.
func asMarkdown(help string) string {
	var b strings.Builder
	literal := false
	for line := range strings.Lines(help) {
		if is := strings.HasPrefix(line, " "); is || strings.TrimSpace(line) != "" {
			if is != literal {
				b.WriteByte('\n')
			}
			literal = is
		}
		if literal {
			b.WriteString("\t")
		}
		b.WriteString(line)
	}
	return b.String()
}

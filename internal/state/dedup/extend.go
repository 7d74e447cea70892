package dedup

import (
	"fmt"

	"github.com/leasemq/leasemq/codec"
)

// The rule of a tag can arrive after its keys, as when the first job of a task starts the worker that declares it. A key is
// therefore also taken for the time that its tag's rule now has, counted from the send. No record visits the keys for that. A
// lookup computes the time, and eviction keeps an extended key as a taken one (taken.go). The extension ends with the rule.
//
// Like the facts in kept.go, the tag and the time of the send are not part of Table.Hash, and no record's effect depends on them.

// keyTag describes the send of the key that has the same index. It lies apart from the key, which fills one cache line.
type keyTag = codec.KeyTagRow

// ExtendKeys makes the table hold a key for at least windowMs of its tag, which is 0 for a tag without such a time. The
// table must be empty, and windowMs must not use it.
func (t *Table) ExtendKeys(windowMs func(topic uint32, tagHash uint64) int64) {
	t.kept.windowMs = windowMs
}

// setTag replaces the tag of key i, and keeps the count of keys with a tag.
func (t *Table) setTag(i uint32, tag keyTag) {
	old := *t.tags.At(i)
	if old == tag {
		return
	}
	if old.TagHash != 0 {
		t.taggedKeys--
	}
	if tag.TagHash != 0 {
		t.taggedKeys++
	}
	*t.tags.Mut(i) = tag
}

// extendedUntilMs returns the time stamp until which the rule of its tag holds key i, or keptMs. Its topic must exist.
func (t *Table) extendedUntilMs(i uint32) int64 {
	if tag := t.tags.At(i); tag.TagHash != 0 && t.kept.windowMs != nil {
		if ms := t.kept.windowMs(t.topics.At(t.keys.At(i).topic).id, tag.TagHash); ms != 0 {
			return tag.SentMs + ms
		}
	}
	return keptMs
}

// extendedHolder returns the holder of key i, with an expiry that includes the extension.
func (t *Table) extendedHolder(i uint32) Holder {
	m := t.keys.At(i).holder(t.jobs)
	m.ExpiresMs = max(m.ExpiresMs, t.extendedUntilMs(i))
	return m
}

// taggedJobAt is jobAt, with the tag of a message whose Job was not stored.
func (t *Table) taggedJobAt(i uint32) Job {
	job := t.jobAt(i)
	if job.TagHash == 0 {
		job.TagHash = t.tags.At(i).TagHash
	}
	return job
}

// EndExtension applies the recall of the delayed message with a number. No rule extends its key any more. A RECALL record frees
// only a key that has not expired, because each node may have other expired ones.
func (t *Table) EndExtension(number uint64) {
	if i := t.delayed[number]; i != 0 {
		t.setTag(i, keyTag{})
	}
}

// tagRow emits the row that follows the one of key i, if it has a tag. buffer is reused for it.
func (v *View) tagRow(i uint32, buffer []byte, emit func(kind codec.RowKind, row []byte) error) error {
	if tag := v.tags.At(i); tag.TagHash != 0 {
		return emit(codec.RowKeyTag, tag.Append(buffer[:0]))
	}
	return nil
}

func (t *Table) loadTag(row []byte) error {
	var r keyTag
	if err := r.Decode(row); err != nil {
		return fmt.Errorf("dedup: row of a key's tag: %w", err)
	}
	if t.loading != codec.RowUniqueKey && t.loading != codec.RowKeyHolder && t.loading != codec.RowTakenKey {
		return fmt.Errorf("dedup: the row of a key's tag follows one of kind %d", t.loading)
	}
	if t.loadedKey != 0 {
		t.setTag(t.loadedKey, r)
	}
	return nil
}

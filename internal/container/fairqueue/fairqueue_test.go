package fairqueue

import "testing"

func TestClassesGetEqualShares(t *testing.T) {
	var q Queue[int]
	costs := [Classes]int{1, 10, 100, 100}
	var pushed, popped, charged [Classes]int
	for class, waiting := range [Classes]int{1, 7, 5000, 2} {
		for ; pushed[class] < waiting; pushed[class]++ {
			q.Push(class, pushed[class])
		}
	}
	for range 10_000 {
		item, class := q.Pop()
		if item != popped[class] {
			t.Fatalf("item %d of class %d comes in place %d", item, class, popped[class])
		}
		popped[class]++
		charged[class] += costs[class]
		q.Charge(class, costs[class])
		q.Push(class, pushed[class])
		pushed[class]++
	}
	for _, n := range charged {
		if n < charged[0]-100 || n > charged[0]+100 || q.Len() != 5010 {
			t.Fatalf("the classes got %v, and %d items wait", charged, q.Len())
		}
	}
	if n := cap(q.classes[1].items); n > 64 {
		t.Errorf("7 items take the memory of %d", n)
	}
}

func TestAnEmptyClassSavesNothing(t *testing.T) {
	var q Queue[string]
	take := func(n int) (all string) {
		for range n {
			item, class := q.Pop()
			q.Charge(class, 1)
			all += item
		}
		return all
	}
	for range 100 {
		q.Push(0, "a")
	}
	take(50)
	for range 100 {
		q.Push(1, "b")
	}
	if got := take(6); got != "bababa" {
		t.Errorf("the order is %s", got)
	}
}

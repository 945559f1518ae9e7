package printer

// Screen is the maximum line width.
const Screen = 80

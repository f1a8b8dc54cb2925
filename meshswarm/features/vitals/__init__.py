"""Count requests and errors, judge releases by them, and keep a week of curves."""

"""Lays out the dashboard's pictures: charts, timelines and the graph of a flow. No I/O."""

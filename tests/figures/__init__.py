"""The numbers that the dashboard and the commands show, compared with the diary of a scripted hour."""
